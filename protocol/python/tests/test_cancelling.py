"""How a worker ends a handler that hangs, or whose message is cancelled."""

import time
import unittest

from fakes import SOON, Worker

HANGS = """
    async def handler(message):
        message.state["n"] = 1
        message.send("/t/m")
        if message.text:
            try:
                await asyncio.Event().wait()  # It hangs here.
            except asyncio.CancelledError:
                await asyncio.sleep(0)
                print("cleaned up")
                exec(message.text)
"""


class Cancelling(unittest.TestCase):
    def hanging(self, reaction: str = "raise", serve: str = "pando.serve(handler, concurrency=2)") -> Worker:
        worker = Worker(self, f"{HANGS}    {serve}")
        worker.give("a", payload=reaction, key="a", handling_timeout_ms=30_000)
        self.assertEqual(worker.next(1), ["started a"])
        return worker

    def test_by_default_a_hang_is_reported_and_the_other_messages_finish_before_the_exit(self) -> None:
        worker = self.hanging()
        self.assertEqual((worker.ready["reports_hangs"], "cancels" in worker.ready), (True, False))
        worker.give("b", payload="raise", key="b")
        self.assertEqual(worker.next(1), ["started b"])
        worker.say({"type": "cancel", "id": "a"}, {"type": "stop"})
        lines = worker.hear()["error"].splitlines()
        self.assertRegex(lines[0], "^the handler hung: ")
        self.assertRegex(lines[-1], "^TimeoutError: the handler hung: ")
        self.assertIn("It hangs here.", "".join(lines))
        worker.cancel("b")
        self.assertEqual(worker.hear(), {"type": "failed", "id": "b", "error": "the message was cancelled"})
        self.assertEqual(worker.process.wait(SOON), 0)

    def test_with_cancels_a_hang_fails_with_its_line_and_the_worker_goes_on(self) -> None:
        worker = self.hanging(serve="pando.serve(handler, concurrency=2, cancels=True)")
        self.assertIs(worker.ready["cancels"], True)
        worker.say({"type": "cancel", "id": "a"})
        result = worker.hear()
        self.assertEqual((result["type"], list(result)), ("failed", ["type", "id", "error"]))
        self.assertRegex(result["error"].splitlines()[0], r"30 s.*handling_timeout.*progress\(\)")
        self.assertIn("It hangs here.", result["error"])
        self.assertRegex(worker.output(), "(?s)cleaned up.*It hangs here")
        worker.say({"type": "cancel", "id": "a"}, {"type": "withdraw", "id": "a"})
        worker.give("a", key="a")
        self.assertEqual(worker.next(2), ["started a", "done a"])

    def test_a_handler_that_catches_the_cancellation_still_fails_plainly(self) -> None:
        for reaction in "pass", "raise pando.Reject", "raise pando.Retry(after=5)":
            worker = self.hanging(reaction)
            worker.say({"type": "cancel", "id": "a"})
            self.assertEqual(list(worker.hear()), ["type", "id", "error"])

    def test_a_cancel_by_id_logs_no_error_and_works_during_a_stop(self) -> None:
        worker = self.hanging()
        worker.say({"type": "stop"}, {"type": "withdraw", "id": "a"}, {"type": "cancel", "id": "a"})
        self.assertEqual(worker.hear(), {"type": "failed", "id": "a", "error": "the message was cancelled"})
        self.assertEqual((worker.process.wait(SOON), worker.output()), (0, "cleaned up\n"))

    def test_a_worker_can_decline_cancellations(self) -> None:
        ready = self.hanging(serve="pando.serve(handler, cancels=False)").ready
        self.assertEqual(ready.keys() & {"cancels", "reports_hangs"}, set())

    def test_a_withdrawn_message_never_starts_and_its_id_can_be_used_again(self) -> None:
        for kind in "def", "async def":
            worker = Worker(self, f"{kind} handler(message): return message.text or input()\npando.serve(handler)")
            worker.give("a")
            self.assertEqual(worker.next(1), ["started a"])
            worker.give("b", payload="old", asked=True)
            worker.say({"type": "withdraw", "id": "a"}, {"type": "withdraw", "id": "b"})
            self.assertEqual(worker.next(1), ["returned b"])
            worker.give("b", payload="new", asked=True)
            worker.release()
            self.assertEqual(worker.next(2), ["done a", "started b"])
            self.assertEqual(worker.hear()["reply"], "new")

    def test_a_message_that_is_cancelled_before_its_handler_has_begun_is_settled(self) -> None:
        # The warning about the prefetch is logged between the start of a message and the first step of its handler.
        program = """
            import logging

            class Slow(logging.Handler):
                def emit(self, record):
                    if "prefetch" in record.getMessage():
                        time.sleep(0.5)

            async def handler(message):
                await asyncio.Event().wait()

            logging.getLogger("pando").addHandler(Slow())
            pando.serve(handler, concurrency=4)
        """
        worker = Worker(self, program)
        worker.give("a", prefetch=2)
        time.sleep(0.2)
        worker.cancel("a")
        self.assertEqual(worker.next(2), ["started a", "failed a"])
