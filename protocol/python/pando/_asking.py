"""Keeps an `ask` inside a handler from waiting until the node kills the worker."""

from __future__ import annotations

import time

from ._errors import Refused
from ._message import Message, current

DEFAULT_TIMEOUT = 30.0
# The time for the node's answer and the handler's reaction. They get at most a fifth of what is left. `pando ask` has the same rule.
REACTION = 0.5


def running_message() -> Message | None:
    """The message whose handler is calling. Tasks and forks can outlive the handler that began them."""
    message = current.get()
    return message if message and not message._is_over and not message._is_in_fork() else None


def refuse_own_key(running: Message, to: str, key: str | None) -> None:
    if key is not None and key == running.key and to in running._mailbox_paths:
        raise Refused(
            f"a handler cannot ask its own key {key!r} of {to}, because that message would wait for the handler: "
            "use message.state or message.send"
        )


def default_timeout(running: Message) -> float:
    if running._handling_timeout is None:  # The handler runs in a test.
        return DEFAULT_TIMEOUT
    left = running._progress_at + running._handling_timeout - time.monotonic()
    # If the time is over and the worker still lives, an update has raised the limit.
    return min(left - min(REACTION, left / 5), DEFAULT_TIMEOUT) if left > 0 else DEFAULT_TIMEOUT
