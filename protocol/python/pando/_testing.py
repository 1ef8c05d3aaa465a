"""Runs a handler on one message, without a cluster."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ._content import Fields, NewMessage, encode
from ._outcome import Outcome, outcome_of, running
from ._test_cluster import recording
from ._worker import Handler, call_plain, is_async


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
    If no cluster is known, `pando.send` only records its message. `pando.ask` needs a TestCluster around the test.
    """
    with recording() as sent, running(_line(payload, key, state, headers, id, attempt), mailbox) as message:
        result = await handler(message) if is_async(handler) else contextvars.copy_context().run(call_plain, handler, message)
        return replace(outcome_of(message, result), sent_at_once=sent)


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
    with recording() as sent, running(_line(payload, key, state, headers, id, attempt), mailbox) as message:
        result = asyncio.run(handler(message)) if is_async(handler) else contextvars.copy_context().run(call_plain, handler, message)
        return replace(outcome_of(message, result), sent_at_once=sent)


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
