"""Runs a handler for each message, in tasks or in threads."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from ._link import Link
from ._message import Message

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
    link = Link(concurrency)
    threads = [threading.Thread(target=_work, args=(link, handler), name=f"pando-{number}") for number in range(1, concurrency)]
    try:
        for thread in threads:
            thread.start()
        _work(link, handler)
        for thread in threads:
            thread.join()
    finally:
        link.finish()


async def serve_async(handler: AsyncHandler, *, concurrency: int = 1) -> None:
    """Like `serve`, for an async handler in an event loop that is already running."""
    loop, changed = asyncio.get_running_loop(), asyncio.Event()
    tasks: set[asyncio.Task[None]] = set()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # The loop has just been closed.
            loop.call_soon_threadsafe(changed.set)

    async def handle(message: Message) -> None:
        try:
            link.done(message, await handler(message))
        except BaseException as error:  # Even SystemExit or a cancelled inner task must not leave the message unsettled.
            link.failed(message, error)

    def ended(task: asyncio.Task[None]) -> None:
        tasks.remove(task)
        changed.set()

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
        link.stop()
        if tasks:
            await asyncio.wait(tasks)
        link.finish()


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
        try:
            link.done(message, call_plain(handler, message))
        except BaseException as error:  # SystemExit would otherwise end only this thread.
            link.failed(message, error)
    link.flush()
