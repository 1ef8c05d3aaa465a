"""Writes JSON, and refuses a dict that would lose an entry in it."""

from __future__ import annotations

import json
from typing import Any

from ._log import warn_once

to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


class KeyClash(ValueError):
    """Two keys of a dict are the same in JSON."""


def to_checked_json(value: object) -> str:
    """Like `to_json`, for a value that comes from the application."""
    text = to_json(value)  # This refuses a value that contains itself, so the loop ends.
    unchecked = [value] if "{" in text else []
    while unchecked:
        item = unchecked.pop()
        if isinstance(item, dict):
            if set(map(type, item)) != {str}:
                _check_keys(item)
            unchecked.extend(item.values())
        elif isinstance(item, (list, tuple)):
            unchecked.extend(item)
    return text


def _check_keys(entries: dict[Any, Any]) -> None:
    keys: dict[str, object] = {}
    for key in entries:
        name = to_json(key) if isinstance(key, str) else f'"{to_json(key)}"'
        if name in keys:
            raise KeyClash(f"the dict keys {keys[name]!r} and {key!r} both become {name} in JSON, so one would be lost: use only strings")
        if not isinstance(key, str):
            warn_once("keys", f"the dict key {key!r} is not a string, and comes back from JSON as {name}: use only strings as keys")
        keys[name] = key
