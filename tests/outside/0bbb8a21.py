"""A program as a user of release 0.9 (0bbb8a21) has written it. It must keep working, so never adapt it.

With the word `spec`, it prints the spec of a small print shop. With `client`, it checks that shop through the HTTP API in PANDO_URLS.
With any other word, it is a child of that shop.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pando

PRINTER = "/python/printer"
STUCK = "/python/stuck"
NOTICES = "/python/notices"
CLERK = "/python/clerk"
# The seconds for a request. Only a very busy machine needs them.
LIMIT = 60
# The ids of the messages whose handlers have begun to hang in this process, and of those that were then cancelled.
hanging: list[str] = []
interrupted: list[str] = []


def spec() -> dict[str, Any]:
    def child(role: str, sends_to: list[str], **mailbox: object) -> dict[str, object]:
        command = [sys.executable, "-B", str(Path(__file__).resolve()), role]
        mailbox = {"keep_results": "1d", "handling_timeout": "5m", "retry_delay": "10ms", **mailbox}
        return {"id": role, "command": command, "ready": {"within": "5m"}, "mailbox": mailbox, "sends_to": sends_to}

    return {
        "name": "python",
        "edition": 3,
        "env": {"PYTHONPATH": str(Path(pando.__file__).resolve().parent.parent)},
        "children": [
            child("printer", [], max_attempts=2, on_dead_letter="notices"),
            child("stuck", [], max_crashes=100, handling_timeout="2s"),
            child("notices", ["printer"]),
            child("clerk", ["printer"]),
        ],
    }


async def printer(message: pando.Message) -> object:
    """An async handler. Some orders ask for a mistake."""
    if message.text == "hang" and not message.redelivered:
        hanging.append(message.id)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            interrupted.append(message.id)
            raise
    if message.text in ("hang", "who"):
        return {"pid": os.getpid(), "hanging": hanging, "interrupted": interrupted}
    if message.text == "jam":
        raise RuntimeError("the last sheet has jammed" if message.is_last_attempt else "a sheet has jammed")
    if message.text == "ink":
        raise pando.Retry("the ink is empty", after=86_400)
    message.state["sheets"] = message.state.get("sheets", 0) + 1
    return f"printed {message.text}"


def notices(message: pando.Message) -> None:
    """Prints an apology for each dead letter."""
    notice = message.json
    message.send(notice["mailbox"], notice["last_error"], id=f"sorry-{notice['id']}", key="apologies")


async def clerk(message: pando.Message) -> object:
    """Follows and cancels a message of its own tree, and looks for the one with the given id."""
    receipt = await pando.submit(PRINTER, ["poster"], delay=3_600, timeout=LIMIT)
    before = await pando.status(PRINTER, receipt.ids[0], timeout=LIMIT)
    cancellation = await pando.cancel(PRINTER, receipt.ids[0], timeout=LIMIT)
    other = await pando.status(PRINTER, message.text, timeout=LIMIT)
    return [before.state, cancellation.cancelled, other.state]


@contextlib.contextmanager
def raises(kind: type[Exception]) -> Iterator[None]:
    try:
        yield
    except kind:
        return
    raise AssertionError(f"expected {kind.__name__}")


class Records(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())


def expect(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


def wait_for(what: str, is_there: Callable[[], bool]) -> None:
    deadline = time.monotonic() + LIMIT
    while not is_there():
        assert time.monotonic() < deadline, f"waited {LIMIT} s for {what}"
        time.sleep(0.05)


def status(id: str, mailbox: str = PRINTER) -> pando.Status:
    return pando.status_blocking(mailbox, id, timeout=LIMIT)


def ended(id: str, mailbox: str = PRINTER) -> pando.Status:
    wait_for(f"the end of {id}", lambda: status(id, mailbox).state in ("done", "dead", "cancelled"))
    return status(id, mailbox)


def who(mailbox: str, key: str) -> Any:
    return pando.ask_blocking(mailbox, "who", key=key, timeout=LIMIT).json


def check_handlers_without_cluster() -> None:
    with pando.TestCluster({PRINTER: printer, CLERK: clerk}) as cluster:
        pando.send_blocking(PRINTER, "flyer", key="desk", id="flyer", delay=60)
        cluster.run_blocking()
        expect(status("flyer").state, "scheduled")
        cluster.run_blocking(advance=60)
        expect(cluster.state(PRINTER, "desk"), {"sheets": 1})
        expect(pando.ask_blocking(CLERK, "flyer").json, ["scheduled", True, "done"])
        expect([sent.to for sent in cluster.sent], [PRINTER, CLERK, PRINTER])
        with raises(pando.AttemptFailed):
            pando.ask_blocking(PRINTER, "jam", fail_fast=True)

    with pando.TestCluster():
        outcome = pando.test_blocking(clerk, "none")
    expect(outcome.reply, ["scheduled", True, "unknown"])
    expect([(sent.text, sent.delay) for sent in outcome.sent_at_once], [("poster", 3_600)])


def check_results() -> None:
    flyer = pando.NewMessage("flyer", id="flyer", key="desk", headers={"size": "a5"})
    expect(pando.submit_blocking(PRINTER, [flyer], timeout=LIMIT), pando.Receipt(["flyer"]))
    done = ended("flyer")
    assert done.reply and done.sent_at and done.ended_at and done.sent_at <= done.ended_at
    expect((done.state, done.reply.text, done.payload), ("done", "printed flyer", b"flyer"))
    expect((done.key, done.headers["size"], done.attempts, done.worker), ("desk", "a5", 1, PRINTER))
    again = pando.submit_blocking(PRINTER, [flyer], timeout=LIMIT)
    expect((again.known, again.known_as), (1, {"done": 1}))
    expect(status("none").state, "unknown")
    # The clerk sees only what its own tree has sent.
    expect(pando.ask_blocking(CLERK, "flyer", timeout=LIMIT).json, ["scheduled", True, "unknown"])


def check_dead_letter() -> None:
    pando.send_blocking(PRINTER, "jam", id="jam", timeout=LIMIT)
    dead = ended("jam")
    expect((dead.state, dead.cause, dead.reply), ("dead", "attempts", None))
    expect([failure.how for failure in dead.failures], ["failed", "failed"])
    first: pando.FailedAttempt = dead.failures[0]
    assert "a sheet has jammed" in first.error and "Traceback" in first.error, first
    assert dead.last_error and "the last sheet has jammed" in dead.last_error, dead
    wait_for("the apology", lambda: pando.ask_blocking(CLERK, "sorry-jam", timeout=LIMIT).json[2] == "done")

    records = Records()
    logging.getLogger("pando").addHandler(records)
    pando.send_blocking(PRINTER, "jam", id="jam", timeout=LIMIT)
    expect(len(records.texts), 1)


def check_cancel() -> None:
    with raises(pando.AttemptFailed):
        pando.ask_blocking(PRINTER, "ink", id="ink", fail_fast=True, timeout=LIMIT)
    expect(pando.cancel_blocking(PRINTER, "ink", timeout=LIMIT), pando.Cancellation(True, "waiting"))
    expect(status("ink").state, "cancelled")
    assert not pando.cancel_blocking(PRINTER, "flyer", timeout=LIMIT)

    pando.send_blocking(PRINTER, "hang", id="running", key="desk", timeout=LIMIT)
    wait_for("the handler", lambda: "running" in who(PRINTER, "other")["hanging"])
    expect(pando.cancel_blocking(PRINTER, "running", timeout=LIMIT).was, "running")
    # The next message of the key runs only after the cancelled handler has ended.
    expect(who(PRINTER, "desk")["interrupted"], ["running"])


def check_hang() -> None:
    """With `cancels=True`, a hang ends only its handler, so the same process gets the retry."""
    # On a busy machine, the node may kill the worker before the handler has ended.
    for id in (f"hang-{number}" for number in range(5)):
        pando.send_blocking(STUCK, "hang", id=id, timeout=LIMIT)
        retried = ended(id, STUCK)
        assert retried.reply and retried.failures, retried
        if id in retried.reply.json["interrupted"]:
            return
    raise AssertionError("each hang has ended the worker")


def main(role: str) -> None:
    if role == "spec":
        print(json.dumps(spec()))
    elif role in ("printer", "stuck"):
        pando.serve(printer, concurrency=2, cancels=True)
    elif role == "notices":
        pando.serve(notices)
    elif role == "clerk":
        pando.serve(clerk, cancels=False)
    elif role == "client":
        check_handlers_without_cluster()
        check_results()
        check_dead_letter()
        check_cancel()
        check_hang()
        print("every check has passed")
    else:
        sys.exit(f"there is no role {role}")


if __name__ == "__main__":
    main(sys.argv[1])
