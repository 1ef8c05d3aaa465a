"""A program as a user of release 0.8 (33ffd81e) has written it. It must keep working, so never adapt it.

With the word `spec`, it prints the spec of a small shop. With `client`, it checks that shop through the HTTP API in PANDO_URLS.
With any other word, it is a child of that shop.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pando

STOCK = "/python/stock"
PACKER = "/python/packer"
# The packer's own handler of SIGTERM writes this file into its working folder.
FAREWELL = Path("farewell")
# The seconds for a request. Only a very busy machine needs them.
LIMIT = 60


def spec() -> dict[str, Any]:
    def child(role: str, **keys: object) -> dict[str, object]:
        command = [sys.executable, "-B", str(Path(__file__).resolve()), role]
        mailbox = {"max_crashes": 2, "handling_timeout": "5m", "retry_delay": "10ms"}
        return {"id": role, "command": command, "ready": {"within": "5m"}, "mailbox": mailbox, **keys}

    return {
        "name": "python",
        "edition": 2,
        "env": {"PYTHONPATH": str(Path(pando.__file__).resolve().parent.parent)},
        "children": [child("stock", count=1), child("packer", place={"stay": True})],
    }


async def stock(message: pando.Message) -> object:
    """An async actor. Each article is a key, and its amount is the state of that key. An order may ask for a mistake."""
    order = message.json
    message.state["amount"] = message.state.get("amount", 0) + order.get("add", 0)
    for follow_up in order.get("follow_ups", []):
        message.send(STOCK, {"add": 1}, key=follow_up["key"], id=follow_up["id"])
    if other := order.get("ask"):
        try:
            return (await pando.ask(STOCK, {}, key=other, timeout=order.get("timeout"))).json
        except pando.Refused:
            return {"refused": other}
    if order.get("mistake") == "set":
        return {1, 2}
    if order.get("mistake") == "clash" and message.attempt == 1:
        return {1: "number", "1": "text"}
    return message.state["amount"]


def packer(message: pando.Message) -> object:
    """A plain handler that forks, and that can stop its own worker."""
    if message.text == "fork":
        return exit_code_of_fork(message)
    if message.text == "pool":
        with multiprocessing.get_context("fork").Pool(2) as pool:
            return pool.map(abs, [-1, -2])
    if message.text == "stop":
        signal.raise_signal(signal.SIGTERM)
    return {"pid": os.getpid(), "attempt": message.attempt, "farewell": FAREWELL.exists()}


def exit_code_of_fork(message: pando.Message) -> int:
    """The fork leaves the handler, which must end it without settling the message."""
    pid = os.fork()
    if pid == 0:
        with raises(RuntimeError):
            message.send(STOCK, {}, key="fork")
        sys.exit(7)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def say_farewell(number: int, frame: object) -> None:
    FAREWELL.touch()
    sys.exit(0)


@contextlib.contextmanager
def raises(kind: type[Exception]) -> Iterator[None]:
    try:
        yield
    except kind:
        return
    raise AssertionError(f"expected {kind.__name__}")


def expect(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


def ask_stock(key: str, **order: object) -> Any:
    return pando.ask_blocking(STOCK, order, key=key, timeout=LIMIT).json


def ask_packer(text: str) -> Any:
    return pando.ask_blocking(PACKER, text, timeout=LIMIT).json


def check_handlers_without_cluster() -> None:
    order = {"follow_ups": [{"key": "pears", "id": "one"}]}
    outcome = pando.test_blocking(stock, order, key="apples", id="two", mailbox=STOCK)
    expect([sent.id for sent in outcome.sent], ["one"])
    with raises(pando.Reject):
        asyncio.run(pando.test(stock, order, key="apples", id="one", mailbox=STOCK))
    order["follow_ups"].append({"key": "plums", "id": "one"})
    with raises(pando.Reject):
        pando.test_blocking(stock, order, key="apples")

    for kind in (pando.Reject, TypeError, ValueError):
        with raises(kind):
            pando.test_blocking(stock, {"mistake": "set"}, key="apples")
    with raises(ValueError):
        pando.NewMessage({1: "number", "1": "text"})


def check_ids() -> None:
    for _ in range(2):
        pando.send_blocking(STOCK, {"add": 10}, key="apples", id="delivery", timeout=LIMIT)
    with raises(pando.Refused):
        pando.send_blocking(STOCK, {"add": 10}, key="pears", id="delivery", timeout=LIMIT)
    expect(ask_stock("apples"), 10)


def check_asks_inside_a_handler() -> None:
    expect(ask_stock("pears", ask="apples", timeout=LIMIT), 10)
    # The refusal comes without a wait, so the default timeout does not matter.
    expect(ask_stock("apples", ask="apples", timeout=None), {"refused": "apples"})


def check_replies_that_are_no_json() -> None:
    with raises(pando.NoReply):
        ask_stock("figs", add=1, mistake="set")
    # A clash of keys only fails the attempt, which leaves no state.
    expect(ask_stock("plums", add=1, mistake="clash"), 1)


def check_forks() -> None:
    before = ask_packer("who")
    expect(ask_packer("fork"), 7)
    expect(ask_packer("pool"), [1, 2])
    # The pool ends its processes with SIGTERM. That must neither stop the worker nor run the program's handler.
    expect(ask_packer("who"), {"pid": before["pid"], "attempt": 1, "farewell": False})


def check_own_signal_handler() -> None:
    stopped = ask_packer("stop")
    expect(stopped["farewell"], True)
    # The `sys.exit` of the signal handler has waited for the end of the message.
    expect(stopped["attempt"], 1)
    assert ask_packer("who")["pid"] != stopped["pid"]


def main(role: str) -> None:
    if role == "spec":
        print(json.dumps(spec()))
    elif role == "stock":
        pando.serve(stock, concurrency=4)
    elif role == "packer":
        signal.signal(signal.SIGTERM, say_farewell)
        pando.serve(packer)
    elif role == "client":
        check_handlers_without_cluster()
        check_ids()
        check_asks_inside_a_handler()
        check_replies_that_are_no_json()
        check_forks()
        check_own_signal_handler()
        print("every check has passed")
    else:
        sys.exit(f"there is no role {role}")


if __name__ == "__main__":
    main(sys.argv[1])
