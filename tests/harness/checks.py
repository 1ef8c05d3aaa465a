"""Waits and comparisons."""

import time
from collections.abc import Callable
from typing import TypeVar

from manual.terminal import Failure

# The seconds for a condition. A cron job needs a minute, and so does the end of a lease after an upgrade.
PATIENCE = 180

Result = TypeVar("Result")


class NotYet(Failure):
    """Something is not so now, but a fault may explain that."""


def eventually(check: Callable[[], Result], pause: float = 0.5) -> Result:
    """Repeats a check until it passes, and returns its result."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return check()
        except NotYet as why:
            if time.monotonic() > deadline:
                raise Failure(f"after {PATIENCE} s, {why}") from why
            time.sleep(pause)


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what} is {found!r} instead of {wanted!r}")
