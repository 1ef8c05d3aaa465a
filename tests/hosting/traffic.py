"""Visitors who keep reading and writing while something else happens."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from manual.terminal import Failure

from harness.client import Client

# The seconds between two requests of one visitor.
PAUSE = 0.05


@dataclass
class Traffic:
    pages: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    is_over: threading.Event = field(default_factory=threading.Event)

    def visit(self, client: Client, url: str) -> None:
        """Every second request is a POST, because a proxy may hide a failed GET by repeating it."""
        while not self.is_over.wait(PAUSE):
            for body in (None, b"a note"):
                try:
                    self.pages.append(client.read(url, body))
                except Failure as failure:
                    self.errors.append(str(failure))

    def versions(self) -> set[str]:
        return {page.partition(",")[0] for page in self.pages}


@contextmanager
def without_failed_requests(clients: list[Client], url: str) -> Iterator[Traffic]:
    traffic = Traffic()
    visitors = [threading.Thread(target=traffic.visit, args=(client, url)) for client in clients]
    for visitor in visitors:
        visitor.start()
    try:
        yield traffic
    finally:
        traffic.is_over.set()
        for visitor in visitors:
            visitor.join()
    if traffic.errors:
        raise Failure(f"{len(traffic.errors)} requests have failed beside {len(traffic.pages)} good ones: {traffic.errors[:5]}")
