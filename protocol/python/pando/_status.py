"""What a sender learns about one of its messages."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Literal

from ._content import Fields, Reply, get_bytes

State = Literal["scheduled", "waiting", "running", "done", "dead", "cancelled", "unknown"]


@dataclass(frozen=True)
class FailedAttempt:
    """An attempt that did not succeed."""

    how: str
    """One of `failed`, `rejected`, `crashed`, `node_lost` and `returned`."""
    error: str
    worker: str
    began_at: datetime | None
    ended_at: datetime | None


@dataclass(frozen=True)
class Status:
    """What has become of a message. It is `unknown` if it is forgotten, was never sent, or belongs to another sender."""

    id: str
    state: State
    reply: Reply | None
    """None, unless the message is done and the mailbox has kept its reply."""
    payload: bytes | None
    """None if the mailbox has not kept it."""
    key: str | None
    headers: dict[str, str]
    attempts: int
    """The attempts that have begun, including one that runs or has succeeded."""
    worker: str | None
    """The worker of the attempt that runs, has succeeded or was cancelled."""
    failures: list[FailedAttempt]
    last_error: str | None
    """One line. The whole text is in `failures`."""
    cause: str | None
    """Why the message is a dead letter, as one word. `why` has a sentence."""
    why: str | None
    sent_at: datetime | None
    due_at: datetime | None
    first_began_at: datetime | None
    last_began_at: datetime | None
    ended_at: datetime | None


@dataclass(frozen=True)
class Cancellation:
    """The answer to `cancel`. It is true if the message is cancelled now."""

    cancelled: bool
    was: State
    """The state in which the request found the message."""

    def __bool__(self) -> bool:
        return self.cancelled


def read_status(fields: Fields) -> Status:
    has_reply = fields["state"] == "done" and not fields.get("reply_lost")
    return Status(
        id=fields["id"],
        state=fields["state"],
        reply=Reply(fields["id"], get_bytes(fields, "reply") or b"") if has_reply else None,
        payload=get_bytes(fields, "payload"),
        key=fields.get("key"),
        headers=fields.get("headers", {}),
        attempts=fields.get("attempts", 0),
        worker=fields.get("worker"),
        failures=[_failed_attempt(row) for row in fields.get("failures", [])],
        last_error=fields.get("last_error"),
        cause=fields.get("cause"),
        why=fields.get("why"),
        sent_at=_time(fields.get("sent")),
        due_at=_time(fields.get("due")),
        first_began_at=_time(fields.get("first_began")),
        last_began_at=_time(fields.get("last_began")),
        ended_at=_time(fields.get("ended")),
    )


def _failed_attempt(row: Fields) -> FailedAttempt:
    return FailedAttempt(row["how"], row["why"], row["worker"], _time(row.get("began")), _time(row.get("ended")))


def _time(unix_ms: int | None) -> datetime | None:
    return None if unix_ms is None else datetime.fromtimestamp(unix_ms / 1000, timezone.utc)
