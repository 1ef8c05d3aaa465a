"""What one run of a handler in a test would do in a cluster."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from ._content import Content, Fields, get_bytes, mailbox_path
from ._errors import Reject
from ._message import Message, current


@dataclass(frozen=True)
class FollowUp(Content):
    """A message that the code in a test has sent. Its times are in seconds."""

    to: str
    payload: bytes
    key: str | None
    id: str | None
    headers: dict[str, str]
    delay: float
    expires: float | None
    unique: bool


@dataclass(frozen=True)
class Outcome:
    """What would take effect in a cluster."""

    reply: Any
    """What the handler has returned."""
    state: dict[str, Any]
    """The state that the next message of the key would get."""
    sent: list[FollowUp]
    """The follow-ups from `message.send`."""
    sent_at_once: list[FollowUp] = field(default_factory=list)
    """What the handler has passed to `pando.send`, `pando.ask` and their like."""


@contextlib.contextmanager
def running(line: Fields, mailbox: str | None) -> Iterator[Message]:
    message = Message(line, lambda _: None, () if mailbox is None else (mailbox_path(mailbox),))
    token = current.set(message)
    try:
        yield message
    finally:
        message._is_over = True
        current.reset(token)


def outcome_of(message: Message, result: object) -> Outcome:
    effects = message._effects(result, is_asked=True)
    _check_ids(message)
    state = None if "delete_state" in effects else effects.get("state", message._stored)
    return Outcome(result, json.loads(state) if state else {}, list(map(read_follow_up, effects.get("send", []))))


def _check_ids(message: Message) -> None:
    """Rejects the follow-ups that a cluster would reject, as far as one message shows that."""
    keys: dict[tuple[str, str], str | None] = {}
    for fields in message._follow_ups:
        to, id, key = fields["to"], fields.get("id"), fields.get("key")
        if id == message.id and to in message._mailbox_paths:
            raise Reject(f"a follow-up to {to} has the id {id!r} of its sender, so it would be dropped: give it another id, or none")
        if id is not None and keys.setdefault((to, id), key) != key:
            raise Reject(f"two follow-ups to {to} have the id {id!r}, but the keys {keys[to, id]!r} and {key!r}: give each its own id")


def read_follow_up(fields: Fields) -> FollowUp:
    return FollowUp(
        to=fields["to"],
        payload=get_bytes(fields, "payload") or b"",
        key=fields.get("key"),
        id=fields.get("id"),
        headers=fields.get("headers", {}),
        delay=fields.get("delay_ms", 0) / 1000,
        expires=fields["expires_ms"] / 1000 if "expires_ms" in fields else None,
        unique=fields.get("unique", False),
    )
