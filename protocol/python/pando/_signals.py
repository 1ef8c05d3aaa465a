"""Shares SIGTERM and SIGINT between a worker and the program around it, and keeps their handlers out of forks."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

DEFAULTS: dict[int, Any] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}
# Only the main thread runs signal handlers. A signal does not wake it if another thread takes that signal, or if it comes just
# before a wait begins. So an idle worker wakes up after this many seconds.
CHECK_INTERVAL = 0.5


class StopSignals:
    """Calls `stop` on each signal, and then the handler that the program had set."""

    def __init__(self, stop: Callable[[], None]) -> None:
        self._stop, self._is_serving = stop, True
        self._raised: BaseException | None = None
        self._previous: dict[int, Any] = {number: signal.getsignal(number) for number in DEFAULTS}
        self._forking = threading.local()
        os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_fork)
        for number, previous in self._previous.items():
            if previous is not None:  # Python can neither call nor restore a handler that C code has set.
                _set(number, self._handle)

    def release(self, was_stopped: bool) -> None:
        """Gives the signals back, and raises what the program's handler has raised.

        After a stop, a signal without such a handler stays harmless, because it may arrive while the program cleans up.
        """
        self._is_serving = False
        for number, previous in self._previous.items():
            if signal.getsignal(number) == self._handle and (_is_from_program(previous) or not was_stopped):
                _set(number, previous)
        if self._raised:
            raise self._raised

    def _handle(self, number: int, frame: FrameType | None) -> None:
        self._stop()
        if _is_from_program(previous := self._previous[number]):
            try:
                previous(number, frame)
            except BaseException as error:
                if not self._is_serving:
                    raise
                self._raised = error  # A `sys.exit` at this point would fail the message that it has interrupted.

    def _block(self) -> None:
        """A fork may get a signal before it has reset its handlers."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, DEFAULTS)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, DEFAULTS.keys() - self._forking.mask)

    def _reset_in_fork(self) -> None:
        """With an inherited handler, a fork would survive `Pool.terminate`."""
        for number, default in DEFAULTS.items():
            if self._is_serving or signal.getsignal(number) == self._handle:
                stays_ignored = number == signal.SIGINT and self._previous[number] == signal.SIG_IGN
                _set(number, signal.SIG_IGN if stays_ignored else default)
        if self._is_serving:
            signal.set_wakeup_fd(-1)  # Otherwise the parent's event loop takes the signals of the fork for its own.
        self._is_serving = False
        self._unblock()


def _set(number: int, handler: Any) -> None:
    with contextlib.suppress(ValueError):  # Only the main thread may do this. In others, the node's `stop` line must suffice.
        signal.signal(number, handler)


def _is_from_program(handler: Any) -> bool:
    """Python and `asyncio.run` set handlers for SIGINT unasked. Those would turn a clean stop into a KeyboardInterrupt."""
    module = getattr(getattr(handler, "func", None), "__module__", None)
    return callable(handler) and handler is not signal.default_int_handler and module != "asyncio.runners"
