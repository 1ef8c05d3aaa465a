"""A program as a user of release 941eb369 has written it. It must keep working, so never adapt it.

With the word `spec`, it prints the spec of a small bank. With `client`, it checks that bank through the HTTP API in PANDO_URLS.
With any other word, it is a child of that bank.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pando

ACCOUNTS = "/python/accounts"
JOURNAL = "/python/journal"
ECHO = "/python/echo"
TINY = "/python/tiny"
DAY = timedelta(days=1)
# The seconds for a request. Only a very busy machine needs them.
LIMIT = 60


def spec() -> dict[str, Any]:
    def child(id: str, role: str, **keys: object) -> dict[str, object]:
        return {"id": id, "command": [sys.executable, "-B", str(Path(__file__).resolve()), role], **keys}

    return {
        "name": "python",
        "env": {"PYTHONPATH": str(Path(pando.__file__).resolve().parent.parent)},
        "children": [
            child("accounts", "account", mailbox={}),
            child("journal", "journal", mailbox={}),
            child("echo", "echo", mailbox={}),
            child("tiny", "echo", mailbox={"max_messages": 1}),
            child("teller", "teller", job=True, after=[ACCOUNTS, JOURNAL, ECHO, TINY]),
        ],
    }


async def account(message: pando.Message) -> dict[str, int] | None:
    """An async actor. Each account is a key, and its balance is the state of that key."""
    order = message.json
    if order["verb"] == "close":
        message.state = {}
        return None
    balance = message.state.get("balance", 0)
    if order["verb"] == "add":
        balance += order["amount"]
    elif order["verb"] == "pay":
        balance -= order["amount"]
        message.send(ACCOUNTS, {"verb": "add", "amount": order["amount"]}, key=order["to"], id=f"credit-{message.id}")
        message.send(JOURNAL, str(order["amount"]), key=order["to"], headers={"kind": "payment"}, expires=DAY)
        message.send(JOURNAL, "reminder", key=order["to"], delay=DAY)
    else:
        raise pando.Reject(f"no verb {order['verb']}")
    message.state["balance"] = balance
    # These failed attempts must leave neither state nor follow-ups.
    if message.attempt == 1 and order.get("trouble") == "retry":
        raise pando.Retry("not yet", after=0.01)
    if message.attempt == 1 and order.get("trouble") == "exception":
        raise RuntimeError("a bug")
    if "trouble" in order:
        assert message.redelivered
    return {"balance": balance}


def journal(message: pando.Message) -> list[str]:
    """A plain actor that runs in threads. It keeps each text, and replies with all of them."""
    message.progress()
    lines: list[str] = message.state.get("lines", [])
    if message.payload:
        lines.append(f"{message.headers.get('kind', 'note')} {message.text}")
        message.state["lines"] = lines
    return lines


async def echo(message: pando.Message) -> bytes:
    """A worker without state. With the header `balance-of`, it asks an account from inside its handler."""
    if name := message.headers.get("balance-of"):
        return (await pando.ask(ACCOUNTS, add(0), key=name, timeout=LIMIT)).payload
    if message.headers.get("late") and message.attempt == 1:
        raise pando.Retry("ask again tomorrow", after=DAY)
    return message.payload


def add(amount: int) -> dict[str, object]:
    return {"verb": "add", "amount": amount}


@contextlib.contextmanager
def raises(kind: type[Exception]) -> Iterator[None]:
    try:
        yield
    except kind:
        return
    raise AssertionError(f"expected {kind.__name__}")


def expect(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}, found {found!r}"


def check_handlers_without_cluster() -> None:
    payment = {"verb": "pay", "amount": 3, "to": "bob"}
    outcome: pando.Outcome = pando.test_blocking(account, payment, key="alice", state={"balance": 10}, id="one")
    expect(outcome.reply, {"balance": 7})
    expect(outcome.state, {"balance": 7})
    sent: list[pando.FollowUp] = outcome.sent
    expect([(one.to, one.key, one.id) for one in sent], [(ACCOUNTS, "bob", "credit-one"), (JOURNAL, "bob", None), (JOURNAL, "bob", None)])
    expect(sent[0].json, add(3))
    expect((sent[1].text, sent[1].headers, sent[1].expires), ("3", {"kind": "payment"}, 86_400))
    expect((sent[2].payload, sent[2].delay), (b"reminder", 86_400))

    troubled = {**add(1), "trouble": "retry"}
    with raises(pando.Retry):
        pando.test_blocking(account, troubled, key="alice")
    expect(pando.test_blocking(account, troubled, key="alice", attempt=2).state, {"balance": 1})
    with raises(pando.Reject):
        pando.test_blocking(account, "no JSON", key="alice")
    expect(asyncio.run(pando.test(journal, "hello", key="alice", headers={"kind": "letter"})).reply, ["letter hello"])


def check_blocking_calls(name: str) -> None:
    """Uses the functions of the module. They go through the node in a child, and through HTTP outside."""
    for _ in range(2):
        expect(pando.send_blocking(ACCOUNTS, add(100), key=name, id=f"opening-{name}", timeout=LIMIT), f"opening-{name}")
    deposits = [pando.NewMessage(add(2), key=name, id=f"deposit-{name}"), pando.NewMessage(add(3), key=name, expires=DAY)]
    ids = pando.send_many_blocking(ACCOUNTS, deposits, timeout=LIMIT)
    expect((len(ids), ids[0]), (2, f"deposit-{name}"))
    pando.send_blocking(ACCOUNTS, add(1000), key=name, delay=DAY, timeout=LIMIT)
    reply: pando.Reply = pando.ask_blocking(ACCOUNTS, add(0), key=name, id=f"question-{name}", timeout=LIMIT)
    expect((reply.id, reply.json), (f"question-{name}", {"balance": 105}))

    expect(pando.ask_blocking(ECHO, b"\xff\x00", timeout=LIMIT).payload, b"\xff\x00")
    expect(pando.ask_blocking(ECHO.lstrip("/"), "zoë", expires=3600, timeout=LIMIT).text, "zoë")
    expect(pando.ask_blocking(ECHO, headers={"balance-of": name}, timeout=LIMIT).json, {"balance": 105})

    with raises(pando.NoReply):
        pando.ask_blocking(ACCOUNTS, {"verb": "steal"}, key=name, timeout=LIMIT)
    with raises(pando.MailboxFull):
        pando.send_many_blocking(TINY, ["one", "two"], timeout=LIMIT)
    try:
        pando.send_blocking("/python/none", id="lost", timeout=LIMIT)
    except pando.Refused as error:
        assert isinstance(error, pando.Error)
        expect((error.id, error.accepted), ("lost", 0))
    else:
        raise AssertionError("a mailbox that does not exist has taken a message")


async def check_async_calls(name: str) -> None:
    friend = f"friend of {name}"
    payment = {"verb": "pay", "amount": 10, "to": friend}
    await pando.send(ACCOUNTS, {**payment, "trouble": "exception"}, key=name, timeout=LIMIT)
    await pando.send_many(ACCOUNTS, [pando.NewMessage({**payment, "trouble": "retry"}, key=name)], timeout=LIMIT)
    expect((await pando.ask(ACCOUNTS, payment, key=name, timeout=LIMIT)).json, {"balance": 75})
    balance, lines = await asyncio.gather(
        pando.ask(ACCOUNTS, add(0), key=friend, timeout=LIMIT),
        pando.ask(JOURNAL, key=friend, timeout=LIMIT),
    )
    expect(balance.json, {"balance": 30})
    expect(lines.json, ["payment 10"] * 3)

    expect((await pando.ask(ACCOUNTS, {"verb": "close"}, key=friend, timeout=LIMIT)).json, None)
    expect((await pando.ask(ACCOUNTS, add(1), key=friend, timeout=LIMIT)).json, {"balance": 1})


def check_own_clients() -> None:
    urls = os.environ["PANDO_URLS"].split(",")
    client = pando.Client(urls, token=os.environ["PANDO_TOKEN"])
    # The job has opened this account through its node.
    expect(client.ask_blocking(ACCOUNTS, add(0), key="teller", timeout=LIMIT).json, {"balance": 75})
    client.close()
    expect(asyncio.run(client.ask(ECHO, [1, 2], timeout=timedelta(seconds=LIMIT))).json, [1, 2])
    # This reply comes too late. A node that is slow may not even say so in time.
    try:
        client.ask_blocking(ECHO, headers={"late": "yes"}, timeout=0.1)
    except (pando.Timeout, pando.Unavailable):
        pass
    else:
        raise AssertionError("the reply has not been delayed")
    client.close()

    stranger = pando.Client(urls[0], token="pando_" + "0" * 64)
    with raises(pando.Forbidden):
        stranger.send_blocking(ECHO, timeout=LIMIT)
    stranger.close()


def main(role: str) -> None:
    if role == "spec":
        print(json.dumps(spec()))
    elif role == "account":
        pando.serve(account, concurrency=8)
    elif role == "journal":
        pando.serve(journal, concurrency=2)
    elif role == "echo":
        asyncio.run(pando.serve_async(echo, concurrency=2))
    elif role == "teller":
        check_blocking_calls("teller")
        asyncio.run(check_async_calls("teller"))
        with raises(pando.Forbidden):
            pando.send_blocking("/other/mailbox", timeout=LIMIT)
    elif role == "client":
        check_handlers_without_cluster()
        check_blocking_calls("client")
        asyncio.run(check_async_calls("client"))
        check_own_clients()
        print("every check has passed")
    else:
        sys.exit(f"there is no role {role}")


if __name__ == "__main__":
    main(sys.argv[1])
