"""Runs a handler on one message, without a cluster."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ._content import Content, Fields, NewMessage, encode, get_bytes, mailbox_path
from ._errors import Reject
from ._message import Message, current
from ._worker import Handler, call_plain, is_async


@dataclass(frozen=True)
class FollowUp(Content):
    """A message that the handler has passed to `message.send`. Its times are in seconds."""

    to: str
    payload: bytes
    key: str | None
    id: str | None
    headers: dict[str, str]
    delay: float
    expires: float | None


@dataclass(frozen=True)
class Outcome:
    """What would take effect in a cluster."""

    reply: Any
    """What the handler has returned."""
    state: dict[str, Any]
    """The state that the next message of the key would get."""
    sent: list[FollowUp]


async def test(
    handler: Handler,
    payload: object = None,
    *,
    key: str | None = None,
    state: dict[str, Any] | None = None,
    headers: Mapping[str, str] | None = None,
    id: str = "#1",
    attempt: int = 1,
    mailbox: str | None = None,
) -> Outcome:
    """Runs an async or plain handler once. Its exceptions pass through, including Retry and Reject.

    `mailbox` is the path of the handler's own mailbox. With it, the test also refuses what a handler may not send there.
    """
    with _running(_line(payload, key, state, headers, id, attempt), mailbox) as message:
        return _outcome(message, await handler(message) if is_async(handler) else call_plain(handler, message))


def test_blocking(
    handler: Handler,
    payload: object = None,
    *,
    key: str | None = None,
    state: dict[str, Any] | None = None,
    headers: Mapping[str, str] | None = None,
    id: str = "#1",
    attempt: int = 1,
    mailbox: str | None = None,
) -> Outcome:
    """Like `test`, for a test that is not async."""
    with _running(_line(payload, key, state, headers, id, attempt), mailbox) as message:
        return _outcome(message, asyncio.run(handler(message)) if is_async(handler) else call_plain(handler, message))


# Without this, pytest would take these functions for tests in every module that imports them.
vars(test)["__test__"] = vars(test_blocking)["__test__"] = False


def _line(
    payload: object, key: str | None, state: dict[str, Any] | None, headers: Mapping[str, str] | None, id: str, attempt: int
) -> Fields:
    line = {**NewMessage(payload, key=key, id=id, headers=headers)._fields, "attempt": attempt, "redelivered": attempt > 1}
    if state:
        if key is None:
            raise ValueError("only a message with a key has state: pass a key too")
        line["state"] = encode(state).decode()
    return line


@contextlib.contextmanager
def _running(line: Fields, mailbox: str | None) -> Iterator[Message]:
    message = Message(line, lambda _: None, () if mailbox is None else (mailbox_path(mailbox),))
    token = current.set(message)
    try:
        yield message
    finally:
        message._is_over = True
        current.reset(token)


def _outcome(message: Message, result: object) -> Outcome:
    effects = message._effects(result, is_asked=True)
    _check_ids(message)
    state = None if "delete_state" in effects else effects.get("state", message._stored)
    return Outcome(result, json.loads(state) if state else {}, [_follow_up(fields) for fields in effects.get("send", [])])


def _check_ids(message: Message) -> None:
    """Rejects the follow-ups that a cluster would reject, as far as one message shows that."""
    keys: dict[tuple[str, str], str | None] = {}
    for fields in message._follow_ups:
        to, id, key = fields["to"], fields.get("id"), fields.get("key")
        if id == message.id and to in message._mailbox_paths:
            raise Reject(f"a follow-up to {to} has the id {id!r} of its sender, so it would be dropped: give it another id, or none")
        if id is not None and keys.setdefault((to, id), key) != key:
            raise Reject(f"two follow-ups to {to} have the id {id!r}, but the keys {keys[to, id]!r} and {key!r}: give each its own id")


def _follow_up(fields: Fields) -> FollowUp:
    return FollowUp(
        to=fields["to"],
        payload=get_bytes(fields, "payload") or b"",
        key=fields.get("key"),
        id=fields.get("id"),
        headers=fields.get("headers", {}),
        delay=fields.get("delay_ms", 0) / 1000,
        expires=fields["expires_ms"] / 1000 if "expires_ms" in fields else None,
    )
