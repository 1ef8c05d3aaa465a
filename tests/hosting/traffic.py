"""Visitors who keep reading and writing while something else happens."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from harness.client import Client
from harness.repeater import Repeater, stop
from manual.terminal import Failure

# The seconds between two requests of one visitor.
PAUSE = 0.05


@contextmanager
def without_failed_requests(clients: list[Client], url: str) -> Iterator[list[str]]:
    """Yields a list that gets the version of each page that a visitor receives."""
    versions: list[str] = []

    def visit(client: Client) -> None:
        # Every second request is a POST, because a proxy may hide a failed GET by repeating it.
        for body in (None, b"a note"):
            versions.append(client.read(url, body).partition(",")[0])

    visitors = [Repeater(PAUSE, partial(visit, client)) for client in clients]
    for visitor in visitors:
        visitor.start()
    try:
        yield versions
    finally:
        stop(*visitors)
    if failures := [failure for visitor in visitors for failure in visitor.failures]:
        raise Failure(f"{len(failures)} requests have failed beside {len(versions)} good ones: {failures[:5]}")
