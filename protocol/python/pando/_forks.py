"""Ends a forked process when it leaves the handler that forked it, so that it never becomes a second worker."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import sys
import threading
import time
from typing import Any, NoReturn

from . import _green
from ._log import log
from ._message import Message, current

_forking = threading.local()
# In a fork, this is the message whose handler has forked.
_origin: Message | None = None


@functools.cache
def watch() -> None:
    os.register_at_fork(before=_note_task, after_in_child=_enter)


def leave(message: Message | None, error: BaseException | None) -> NoReturn:
    """Call this in a fork that has come back to the worker's code, from the handler of `message` or from none."""
    # Unlike threads, the other greenlets of the worker live on in a fork. They must neither work nor end it.
    while _green.library() and (message is None or message is not _origin):
        time.sleep(3600)
    _exit(error)


def _exit(error: BaseException | None) -> NoReturn:
    """Exits as a program would with this exception. It skips the cleanup around `serve`, which would damage the parent's event loop."""
    code = 1
    try:
        reason = error.code if isinstance(error, SystemExit) else error
        if reason is None or isinstance(reason, int):
            code = (reason or 0) & 0xFF
        elif isinstance(reason, BaseException):
            log(logging.ERROR, "a forked process failed", error=reason)
        else:
            log(logging.ERROR, "a forked process failed:\n%s", reason)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


def _note_task() -> None:
    _forking.task = None
    with contextlib.suppress(RuntimeError):  # No event loop runs in this thread.
        _forking.task = asyncio.current_task()


def _enter() -> None:
    global _origin
    _origin = current.get()
    if _origin and (task := _forking.task):
        # If the parent's loop gets control again, the fork must end before any other task or reader has its turn.
        loop = task.get_loop()
        getattr(loop, "_ready", []).clear()
        loop.call_soon(_leave_task, task)


def _leave_task(task: asyncio.Task[Any]) -> None:
    if task.done() and not task.cancelled():
        _exit(task.exception())
    _exit(RuntimeError("a forked process cannot await in the event loop of its parent: use multiprocessing and asyncio.run"))
