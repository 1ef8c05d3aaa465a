"""Tells a sender which of its messages were dropped as repeats."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from dataclasses import dataclass, field

from ._content import Fields
from ._log import log


@dataclass
class Receipt:
    """What a mailbox did with the messages of one call."""

    ids: list[str] = field(default_factory=list)
    known: int = 0
    """How many messages were dropped, because the mailbox knew their ids."""
    known_as: dict[str, int] = field(default_factory=dict)
    """How many of their originals are `scheduled`, `waiting`, `in_flight`, `done` and `dead`. A count of zero is left out."""

    def _add(self, ids: list[str], answer: Fields) -> None:
        self.ids += ids
        # HTTP and the node socket have different names for this count.
        self.known += answer.get("known") or answer.get("duplicates") or 0
        for state, count in (answer.get("known_as") or {}).items():
            if count:
                self.known_as[state] = self.known_as.get(state, 0) + count


@contextlib.contextmanager
def collect_receipt(to: str) -> Iterator[Receipt]:
    """Warns about the ids of dead letters, also if a later batch fails."""
    receipt = Receipt()
    try:
        yield receipt
    finally:
        if dead := receipt.known_as.get("dead"):
            which = f"message {receipt.ids[0]!r}" if len(receipt.ids) == 1 else f"{dead} of {len(receipt.ids)} messages"
            text = "%s will not run, because a dead letter of %s has the same id: redrive or purge that letter, or use another id"
            log(logging.WARNING, text, which, to)
