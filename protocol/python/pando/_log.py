"""What the library says about mistakes, in the log and in the error of an attempt."""

from __future__ import annotations

import builtins
import logging
import sys
import traceback

# The node cuts a longer error text.
MAX_ERROR = 4 << 10
# Python has exception groups since 3.11.
_GROUP = getattr(builtins, "BaseExceptionGroup", ())
_warned: set[str] = set()
_NO_LAST_RESORT = logging.NullHandler()


def log(level: int, text: str, *values: object, error: BaseException | None = None) -> None:
    """Logs to the logger `pando`. If the program has no working handler for that, warnings and errors go to the standard error."""
    # The logger is made late, because `dictConfig` disables the loggers that it finds.
    logger = logging.getLogger("pando")
    logger.addHandler(_NO_LAST_RESORT)
    try:
        logger.log(level, text, *values, exc_info=error)
        handlers = logger.handlers + (logging.root.handlers if logger.propagate else [])
        is_handled = handlers != [_NO_LAST_RESORT] and not logger.disabled
    except Exception:
        is_handled = False
    if not is_handled and level >= max(logger.level, logging.WARNING) and sys.stderr:
        prefix = "warning: " if level == logging.WARNING else ""
        trace = "" if error is None else f":\n{traceback_of(error)}"
        sys.stderr.write(f"pando: {prefix}{text % values if values else text}{trace}\n")
        sys.stderr.flush()


def warn_once(topic: str, text: str) -> None:
    if topic not in _warned:
        _warned.add(topic)
        log(logging.WARNING, text)


def traceback_of(error: BaseException) -> str:
    return "".join(traceback.format_exception(type(error), error, error.__traceback__)).rstrip()


def error_text(first_line: str, trace: str) -> str:
    """Lists show the first line of an error, so the exception comes first. Of a long traceback, the end says most."""
    head = first_line.encode(errors="replace")[: MAX_ERROR // 4]
    tail = trace.encode(errors="replace")[len(head) + 1 - MAX_ERROR :]
    return (head + b"\n" + tail).decode(errors="ignore")


def summary(error: BaseException) -> str:
    """The exception and its message in one line. A group says little itself, so its first exception follows."""
    first = error
    while isinstance(first, _GROUP):
        first = first.exceptions[0]
    return _line(error) if first is error else f"{_line(error)}: {_line(first)}"


def _line(error: BaseException) -> str:
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"
    try:
        text = " ".join(line.strip() for line in str(error).splitlines() if line.strip())
    except Exception:
        text = ""  # Its `__str__` is broken.
    return f"{name}: {text}" if text else name
