"""`pando.test`, which needs no node."""

import asyncio
import unittest

import pando


def count(message: pando.Message) -> int:
    message.state["count"] = message.state.get("count", 0) + message.json
    message.send("t/log", {"key": message.key}, key="all", delay=2)
    return int(message.state["count"])


async def count_async(message: pando.Message) -> int:
    return count(message)


class Testing(unittest.TestCase):
    def test_the_outcome_has_all_effects_and_the_given_state_stays_as_it_was(self) -> None:
        state = {"count": 1}
        for handler in count, count_async:
            outcome = pando.test_blocking(handler, 5, key="k", state=state)
            self.assertEqual(outcome, asyncio.run(pando.test(handler, 5, key="k", state=state)))
            self.assertEqual((outcome.reply, outcome.state, state), (6, {"count": 6}, {"count": 1}))
            self.assertEqual([(sent.to, sent.key, sent.json, sent.delay) for sent in outcome.sent], [("/t/log", "all", {"key": "k"}, 2)])

    def test_the_state_is_what_the_next_message_would_get(self) -> None:
        self.assertEqual(pando.test_blocking(lambda _: None, key="k", state={"a": 1}).state, {"a": 1})
        self.assertEqual(pando.test_blocking(lambda message: message.state.clear(), key="k", state={"a": 1}).state, {})
        self.assertEqual(pando.test_blocking(lambda message: message.state.update(a={"1": (2,)}), key="k").state, {"a": {"1": [2]}})

    def test_what_would_fail_in_a_cluster_raises(self) -> None:
        self.assertRaises(pando.Reject, pando.test_blocking, count, 5)
        self.assertRaises(pando.Reject, pando.test_blocking, count, "five", key="k")
        self.assertRaises(pando.Reject, pando.test_blocking, lambda _: object())
        self.assertRaises(ValueError, pando.test_blocking, count, 5, state={"count": 1})

    def test_a_state_with_a_number_as_key_and_what_is_not_json_are_rejected(self) -> None:
        with self.assertRaisesRegex(pando.Reject, "key 7 is not a string"):
            pando.test_blocking(lambda message: message.state["cart"].update({7: 1}), key="k", state={"cart": {"7": 1}})
        self.assertRaises(pando.Reject, pando.test_blocking, lambda _: float("nan"))

    def test_a_follow_up_that_would_be_dropped_is_rejected(self) -> None:
        def forward(message: pando.Message) -> None:
            for to, key in message.json:
                message.send(to, key=key, id=message.id)

        self.assertRaisesRegex(pando.Reject, "'a' and 'b'", pando.test_blocking, forward, [("t/m", "a"), ("/t/m", "b")], id="i")
        self.assertRaisesRegex(pando.Reject, "its sender", pando.test_blocking, forward, [("/t/own", "a")], id="i", mailbox="t/own")
        self.assertEqual(len(pando.test_blocking(forward, [("t/m", "a"), ("t/n", "b")], id="i", mailbox="t/own").sent), 2)
