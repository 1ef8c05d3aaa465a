"""Runs a handler for each message, in tasks or in threads."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from . import _forks
from ._link import Link
from ._message import Message, current

Handler = Callable[[Message], Any]
AsyncHandler = Callable[[Message], Awaitable[Any]]


def serve(handler: Handler, *, concurrency: int = 1) -> None:
    """Handles messages until the node stops this worker, and then lets the started ones finish.

    An async handler runs in up to `concurrency` tasks. A plain one runs in the calling thread, and in further threads if
    `concurrency` is above 1. What the handler returns is the reply. An exception fails only its message.
    """
    if is_async(handler):
        asyncio.run(serve_async(handler, concurrency=concurrency))
        return
    _forks.watch()
    link = Link(concurrency)
    threads = [threading.Thread(target=_work, args=(link, handler), name=f"pando-{number}") for number in range(1, concurrency)]
    try:
        for thread in threads:
            thread.start()
        _work(link, handler)
        for thread in threads:
            thread.join()
    finally:
        link.finish(was_stopped=link.is_stopping)


async def serve_async(handler: AsyncHandler, *, concurrency: int = 1) -> None:
    """Like `serve`, for an async handler in an event loop that is already running."""
    loop, changed = asyncio.get_running_loop(), asyncio.Event()
    tasks: set[asyncio.Task[None]] = set()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # The loop has just been closed.
            loop.call_soon_threadsafe(changed.set)

    async def handle(message: Message) -> None:
        with _Attempt(link, message) as attempt:
            attempt.result = await handler(message)

    def ended(task: asyncio.Task[None]) -> None:
        tasks.remove(task)
        changed.set()

    _forks.watch()
    link = Link(concurrency, wake)
    try:
        while tasks or not link.is_stopping:
            changed.clear()
            while len(tasks) < concurrency and (message := link.start_next(wait=False)):
                task = loop.create_task(handle(message))
                task.add_done_callback(ended)
                tasks.add(task)
            # One write has all results and all starts of this round. The new tasks run only after it.
            link.flush()
            await changed.wait()
    finally:
        # If the caller cancels this function, the started messages still finish.
        was_stopped = link.is_stopping
        link.stop()
        try:
            if tasks:
                await asyncio.wait(tasks)
        finally:
            link.finish(was_stopped)


def is_async(handler: Handler) -> bool:
    if not callable(handler):
        raise TypeError(f"the handler must be a function that takes a message, not {type(handler).__name__}")
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)


def call_plain(handler: Handler, message: Message) -> object:
    result = handler(message)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("a plain handler returned a coroutine: declare it with `async def`, or use functools.partial instead of a lambda")
    return result


def _work(link: Link, handler: Handler) -> None:
    while message := link.start_next(wait=True):
        link.flush()
        if link.is_in_fork():
            break
        with _Attempt(link, message) as attempt:
            attempt.result = call_plain(handler, message)
    if link.is_in_fork():
        _forks.leave(None, None)
    link.flush()


class _Attempt:
    """Surrounds one call of the handler, and settles its message. Even SystemExit or a cancelled inner task only fails that."""

    def __init__(self, link: Link, message: Message) -> None:
        self._link, self._message = link, message
        self.result: object = None

    def __enter__(self) -> _Attempt:
        current.set(self._message)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if self._link.is_in_fork():
            _forks.leave(self._message, error)
        current.set(None)
        if error is None:
            try:
                self._link.done(self._message, self.result)
            except BaseException as refusal:
                error = refusal
        if error is not None:
            self._link.failed(self._message, error)
        return True
