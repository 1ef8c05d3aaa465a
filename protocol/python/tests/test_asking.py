"""`ask` inside a handler."""

import json
import unittest
from typing import Any

from fakes import Peer, Worker, echo_node


class Blocking(unittest.TestCase):
    kind, ask = "def", "pando.ask_blocking("

    def worker(self, before: str = "pass", **variables: Any) -> Worker:
        program = f"""
            {self.kind} handler(message):
                {before}
                return ({self.ask}**message.json)).text
            pando.serve(handler)
        """
        return Worker(self, program, **variables)

    def first_ask(self, worker: Worker, payload: str = '{"to": "/t/m"}', **fields: Any) -> tuple[Peer, Any]:
        worker.give("m", payload=payload, **fields)
        self.assertEqual(worker.next(1), ["started m"])
        node = Peer(self, worker.node_listener)
        node.hear()
        return node, node.hear()

    def test_only_the_own_key_of_the_own_mailbox_is_refused(self) -> None:
        for path in "/t/own", "/t/own/3":
            worker = self.worker(PANDO_NODE_SOCKET=echo_node(self), PANDO_PATH=path)
            result = worker.handle(payload='{"to": "t/own/", "key": "a", "timeout": 5}', key="a")
            self.assertIn("Refused: a handler cannot ask its own key 'a'", result.get("error", ""))
            for to, key, own_key in ("/t/own", "b", "a"), ("/t/own", "a", "b"), ("/t/other", "a", "a"), ("/t/own", None, None):
                self.assertEqual(worker.handle(payload=json.dumps({"to": to, "key": key}), key=own_key), {"type": "done"})

    def test_the_default_timeout_ends_before_the_handling_timeout(self) -> None:
        for limit, spent, timeout in (30_000, 0, 29_500), (5000, 0, 4500), (1250, 0, 1000), (600_000, 0, 30_000), (600_000, 590, 9500):
            worker = self.worker(f"time.monotonic = lambda: {spent}", prelude="import time; time.monotonic = lambda: 0")
            node, ask = self.first_ask(worker, handling_timeout_ms=limit)
            self.assertEqual(ask["timeout_ms"], timeout)
            node.say({"op": "error", "ref": ask["ref"], "kind": "timeout", "error": "late: KeyError: 1"})
            self.assertRegex(worker.hear()["error"], "^.*Timeout: late: KeyError: 1\n")

    def test_a_given_timeout_stays(self) -> None:
        _, ask = self.first_ask(self.worker(), '{"to": "/t/m", "timeout": 30}', handling_timeout_ms=5000)
        self.assertEqual(ask["timeout_ms"], 30_000)

    def test_progress_lets_the_wait_go_on(self) -> None:
        report = "threading.Thread(target=lambda: (input(), clock.append(2), message.progress())).start()"
        worker = self.worker(report, prelude="import time; clock = [1]; time.monotonic = lambda: clock[-1]")
        node, ask = self.first_ask(worker, handling_timeout_ms=5000)
        worker.release()
        self.assertEqual(worker.next(1), ["progress m"])
        node.say({"op": "error", "ref": ask["ref"], "kind": "timeout", "error": "late"})
        self.assertEqual(node.hear(), {**ask, "ref": ask["ref"] + 1})


class Async(Blocking):
    kind, ask = "async def", "await pando.ask("


class InAThread(Blocking):
    kind, ask = "async def", "await asyncio.to_thread(pando.ask_blocking, "
