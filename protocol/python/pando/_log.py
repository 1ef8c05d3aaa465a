"""What the library says about mistakes, in the log and in the error of an attempt."""

from __future__ import annotations

import builtins
import sys
import traceback

# The node cuts a longer error text.
MAX_ERROR = 4 << 10
# Python has exception groups since 3.11.
_GROUP = getattr(builtins, "BaseExceptionGroup", ())
_warned: set[str] = set()


def log(text: str) -> None:
    if sys.stderr:
        sys.stderr.write(f"pando: {text}\n")
        sys.stderr.flush()


def warn_once(topic: str, text: str) -> None:
    if topic not in _warned:
        _warned.add(topic)
        log(f"warning: {text}")


def traceback_of(error: BaseException) -> str:
    return "".join(traceback.format_exception(type(error), error, error.__traceback__)).rstrip()


def error_text(error: BaseException, trace: str) -> str:
    """Lists show the first line of an error, so the exception comes first. Of a long traceback, the end says most."""
    head = summary(error).encode(errors="replace")[: MAX_ERROR // 4]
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
