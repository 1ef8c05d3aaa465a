"""A user's program with only what the manual of release 0.10 shows. If it fails, a promise is broken, so mend Pando and not this file.

Without an argument, it starts a node with the `pando` on the PATH, applies a small print shop, and checks it over HTTP.
With an argument, it is that child of the shop.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pando

ACCOUNTS = "/shop/accounts"
PRINTER = "/shop/printer"
NOTICES = "/shop/notices"
CLERK = "/shop/clerk"
# These two run the printer's handler with a short time limit. The second one has `cancels=True`.
ENDS = "/shop/ends"
SURVIVES = "/shop/survives"
# The seconds for anything. Only a very busy machine needs them.
LIMIT = 90
# The ids of the messages whose handlers have begun to hang in this process, and of those that were then cancelled.
hanging: list[str] = []
interrupted: list[str] = []


async def account(message: pando.Message) -> int:
    """Adds an amount to the balance of a key, or transfers it to another key."""
    amount, to = message.json["amount"], message.json.get("to")
    message.state["balance"] = balance = message.state.get("balance", 0) + (-amount if to else amount)
    if to:
        message.send(ACCOUNTS, {"amount": amount}, key=to)
    if balance < 0:
        raise pando.Reject("not enough money")
    return int(balance)


async def printer(message: pando.Message) -> object:
    if message.text == "hang" and not message.redelivered:
        hanging.append(message.id)
        try:
            await asyncio.Event().wait()
        finally:
            interrupted.append(message.id)
    if message.text in ("hang", "who"):
        return {"hanging": hanging, "interrupted": interrupted}
    if message.text == "jam":
        raise RuntimeError("the last sheet has jammed" if message.is_last_attempt else "a sheet has jammed")
    if message.text == "ink":
        raise pando.Retry("the ink is empty", after=3_600)
    if message.text == "no JSON":
        return {1, 2}
    return f"printed {message.text}"


def notices(message: pando.Message) -> object:
    """Keeps the last error of each dead letter under the letter's id."""
    if message.key:
        message.state.update(message.json or {})
        return message.state
    message.send(NOTICES, {"error": message.json["last_error"]}, key=message.json["id"])
    return None


def clerk(message: pando.Message) -> object:
    """A plain handler that calls its own node."""
    if message.text == "own key":
        try:
            return pando.ask_blocking(CLERK, key=message.key).text
        except pando.Refused:
            return "refused"
    if message.text == "wait":
        while not message.is_cancelled:
            message.progress()
            time.sleep(0.05)
        return None
    id = pando.send_blocking(PRINTER, "poster", delay=3_600, timeout=LIMIT)
    before = pando.status_blocking(PRINTER, id, timeout=LIMIT).state
    is_cancelled = bool(pando.cancel_blocking(PRINTER, id, timeout=LIMIT))
    return [before, is_cancelled, pando.ask_blocking(PRINTER, message.text).text]


CHILDREN: dict[str, Callable[[], None]] = {
    "accounts": lambda: pando.serve(account, concurrency=4),
    "printer": lambda: pando.serve(printer, concurrency=2),
    "ends": lambda: pando.serve(printer),
    "survives": lambda: pando.serve(printer, cancels=True),
    "notices": lambda: pando.serve(notices),
    "clerk": lambda: pando.serve(clerk),
}


def spec() -> dict[str, Any]:
    mailboxes: dict[str, dict[str, object]] = {
        "printer": {"max_attempts": 2, "on_dead_letter": "notices", "handling_timeout": "5m"},
        "ends": {"handling_timeout": "3s"},
        "survives": {"handling_timeout": "3s"},
    }
    children = [
        {
            "id": id,
            "command": [sys.executable, "manual.py", id],
            "files": ["manual.py", "pando"],
            "mailbox": {"keep_results": "1h", **mailboxes.get(id, {})},
        }
        for id in CHILDREN
    ]
    return {"name": "shop", "children": children}


def run(*arguments: str) -> str:
    return subprocess.run(["pando", *arguments], stdout=subprocess.PIPE, text=True, check=True, timeout=2 * LIMIT).stdout


def wait_for(what: str, find: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + LIMIT
    while not (found := find()):
        assert time.monotonic() < deadline, f"waited {LIMIT} s for {what}"
        time.sleep(0.05)
    return found


@contextlib.contextmanager
def running_shop() -> Iterator[None]:
    """Runs the shop in the current folder, and points the library to it."""
    # No variable and no context of the user may lead a command to another cluster.
    for name in [name for name in os.environ if name.startswith("PANDO_")]:
        del os.environ[name]
    os.environ["PANDO_HOME"] = str(Path("home").resolve())
    log = Path("dev.log")
    command = ["pando", "dev", "--nodes", "1", "--confine", "--data", "data"]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as dev:
        try:
            address = wait_for("the node", lambda: re.search(r"http://[\d.:]+", log.read_text()) or dev.poll() is not None)
            assert dev.poll() is None, "`pando dev` has ended"
            wait_for("the leader", lambda: subprocess.run(["pando", "node", "ls"], capture_output=True).returncode == 0)
            Path("shop.json").write_text(json.dumps(spec()))
            run("apply", "shop.json", "--wait")
            token = run("token", "create", "customer", "--role", "producer", "--path", "/shop")
            os.environ.update(PANDO_URLS=address[0], PANDO_TOKEN=token.strip())
            yield
        except Exception:
            print(log.read_text(), file=sys.stderr)
            raise
        finally:
            dev.terminate()


def ask(to: str, payload: object = None, key: str | None = None) -> pando.Reply:
    return pando.ask_blocking(to, payload, key=key, timeout=LIMIT)


def status(to: str, id: str) -> pando.Status:
    return pando.status_blocking(to, id, timeout=LIMIT)


def ended(to: str, id: str) -> pando.Status:
    wait_for(f"the end of {id}", lambda: status(to, id).state in ("done", "dead", "cancelled"))
    return status(to, id)


class WithoutCluster(unittest.TestCase):
    def test_a_handler_runs_alone(self) -> None:
        outcome = pando.test_blocking(account, {"amount": 30, "to": "bob"}, key="alice", state={"balance": 100})
        self.assertEqual((outcome.reply, outcome.state), (70, {"balance": 70}))
        self.assertEqual([(sent.to, sent.key, sent.json) for sent in outcome.sent], [(ACCOUNTS, "bob", {"amount": 30})])

    def test_a_test_cluster_runs_what_is_due(self) -> None:
        with pando.TestCluster({ACCOUNTS: account}) as cluster:
            id = pando.send_blocking(ACCOUNTS, {"amount": 5}, key="alice", delay=60)
            cluster.run_blocking()
            self.assertEqual(status(ACCOUNTS, id).state, "scheduled")
            cluster.run_blocking(advance=60)
            self.assertEqual(cluster.state(ACCOUNTS, "alice"), {"balance": 5})


class Sending(unittest.TestCase):
    def test_a_transfer_takes_effect_whole_or_not_at_all(self) -> None:
        self.assertEqual(ask(ACCOUNTS, {"amount": 100}, "alice").json, 100)
        self.assertEqual(ask(ACCOUNTS, {"amount": 30, "to": "bob"}, "alice").json, 70)
        self.assertRaises(pando.NoReply, ask, ACCOUNTS, {"amount": 71, "to": "bob"}, "alice")
        self.assertEqual([ask(ACCOUNTS, {"amount": 0}, key).json for key in ("alice", "bob")], [70, 30])

    def test_async_calls_keep_the_order_of_a_key(self) -> None:
        async def deposit() -> Any:
            ids = await pando.send_many(ACCOUNTS, [pando.NewMessage({"amount": 1}, key="carol")] * 20, timeout=LIMIT)
            await pando.ask(ACCOUNTS, {"amount": 0}, key="carol", timeout=LIMIT)
            return [await pando.status(ACCOUNTS, id, timeout=LIMIT) for id in ids]

        self.assertEqual([done.reply.json for done in asyncio.run(deposit())], list(range(1, 21)))

    def test_a_result_is_kept_and_its_id_is_known(self) -> None:
        flyer = pando.NewMessage("flyer", id="flyer", key="desk", headers={"size": "a5"})
        self.assertEqual(pando.submit_blocking(PRINTER, [flyer], timeout=LIMIT).ids, ["flyer"])
        done = ended(PRINTER, "flyer")
        assert done.reply and done.sent_at and done.ended_at and done.sent_at <= done.ended_at, done
        self.assertEqual((done.reply.text, done.payload), ("printed flyer", b"flyer"))
        self.assertEqual((done.key, done.headers["size"], done.attempts, done.worker), ("desk", "a5", 1, PRINTER))
        again = pando.submit_blocking(PRINTER, [flyer], timeout=LIMIT)
        self.assertEqual((again.known, again.known_as), (1, {"done": 1}))
        self.assertFalse(pando.cancel_blocking(PRINTER, "flyer", timeout=LIMIT))

    def test_a_unique_message_is_dropped_while_another_waits(self) -> None:
        run("mailbox", "pause", PRINTER)
        self.addCleanup(run, "mailbox", "resume", PRINTER)
        first, second = (pando.send_blocking(PRINTER, "index", key="index", unique=True, timeout=LIMIT) for _ in range(2))
        self.assertEqual((first.dropped, second.dropped, second), (False, True, first))

    def test_a_child_calls_its_own_node(self) -> None:
        self.assertEqual(ask(CLERK, "card").json, ["scheduled", True, "printed card"])
        self.assertEqual(ask(CLERK, "own key", "counter").text, "refused")

    def test_a_wrong_request_raises_its_error(self) -> None:
        self.assertRaises(pando.Refused, ask, "/shop/none")
        stranger = pando.Client([os.environ["PANDO_URLS"]], token="wrong")
        self.assertRaises(pando.Forbidden, stranger.send_blocking, PRINTER, "flyer", timeout=LIMIT)


class Failing(unittest.TestCase):
    def test_the_last_failure_makes_a_dead_letter_and_a_notice(self) -> None:
        dead = ended(PRINTER, pando.send_blocking(PRINTER, "jam", id="jam", timeout=LIMIT))
        self.assertEqual((dead.state, dead.cause, [failure.how for failure in dead.failures]), ("dead", "attempts", ["failed"] * 2))
        self.assertRegex(dead.failures[0].error, "^RuntimeError: a sheet has jammed\nTraceback")
        notice = wait_for("the notice", lambda: ask(NOTICES, key="jam").json)
        self.assertIn("the last sheet has jammed", notice["error"])

    def test_a_reply_that_is_no_json_rejects_the_message(self) -> None:
        dead = ended(PRINTER, pando.send_blocking(PRINTER, "no JSON", timeout=LIMIT))
        self.assertEqual((dead.state, dead.cause, dead.attempts), ("dead", "rejected", 1))

    def test_a_message_that_waits_for_its_retry_can_be_cancelled(self) -> None:
        self.assertRaises(pando.AttemptFailed, pando.ask_blocking, PRINTER, "ink", id="ink", fail_fast=True, timeout=LIMIT)
        cancellation = pando.cancel_blocking(PRINTER, "ink", timeout=LIMIT)
        self.assertEqual((cancellation.cancelled, cancellation.was, status(PRINTER, "ink").state), (True, "waiting", "cancelled"))

    def test_a_cancel_interrupts_an_async_handler(self) -> None:
        id = pando.send_blocking(PRINTER, "hang", key="tray", timeout=LIMIT)
        wait_for("the handler", lambda: id in ask(PRINTER, "who").json["hanging"])
        self.assertEqual(pando.cancel_blocking(PRINTER, id, timeout=LIMIT).was, "running")
        # The next message of the key runs only after the cancelled handler has ended.
        self.assertEqual(ask(PRINTER, "who", "tray").json["interrupted"], [id])

    def test_a_plain_handler_learns_of_a_cancel(self) -> None:
        id = pando.send_blocking(CLERK, "wait", key="counter", timeout=LIMIT)
        wait_for("the handler", lambda: status(CLERK, id).state == "running")
        self.assertTrue(pando.cancel_blocking(CLERK, id, timeout=LIMIT))
        self.assertEqual(ask(CLERK, "own key", "counter").text, "refused")

    def test_a_hang_ends_the_worker(self) -> None:
        self.assertFalse(self.survives_a_hang(ENDS))

    def test_with_cancels_a_hang_ends_only_its_handler(self) -> None:
        # On a busy machine, the node may kill the worker before the handler has ended.
        self.assertTrue(any(self.survives_a_hang(SURVIVES) for _ in range(3)))

    def survives_a_hang(self, to: str) -> bool:
        """Whether the retry of a hung message runs in the same process."""
        retried = ended(to, pando.send_blocking(to, "hang", timeout=LIMIT))
        assert retried.reply and retried.failures, retried
        return retried.id in retried.reply.json["interrupted"]


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(__file__, folder)
        shutil.copytree(Path(pando.__file__).parent, Path(folder, "pando"), ignore=shutil.ignore_patterns("__pycache__"))
        os.chdir(folder)
        with running_shop():
            unittest.main(warnings="ignore")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        CHILDREN[sys.argv[1]]()
    else:
        main()
