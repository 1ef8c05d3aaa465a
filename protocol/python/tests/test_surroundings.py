"""What a worker shares with the program around it: logging and context variables."""

import unittest

from fakes import Worker

SERVES = "pando.serve(lambda message: eval(message.text), concurrency=4)"


class Logging(unittest.TestCase):
    def test_failures_reach_the_handlers_of_the_program_once(self) -> None:
        config = {
            "version": 1,
            "formatters": {"f": {"format": "<%(name)s %(levelname)s>"}},
            "handlers": {"h": {"class": "logging.StreamHandler", "formatter": "f"}},
            "root": {"handlers": ["h"]},
        }
        worker = Worker(self, f"import logging.config; logging.config.dictConfig({config}); {SERVES}")
        for code in "1 / 0", "object()", "exec('raise pando.Retry')":
            worker.handle(payload=code)
        self.assertEqual([worker.output().count(text) for text in ("<pando ERROR>", "ZeroDivisionError", "\nTypeError")], [2, 1, 1])

    def test_without_a_working_handler_failures_reach_the_standard_error(self) -> None:
        disabled = "logging.basicConfig(); logging.getLogger('pando').disabled = True"
        for setup in "pass", disabled, "logging.root.addHandler(logging.Handler())":
            worker = Worker(self, f"import logging; {setup}; {SERVES}")
            worker.handle(payload="1 / 0")
            worker.handle(payload="object()")
            self.assertRegex(worker.output(), "(?s)^pando: message 'm' failed in attempt 1:\nTraceback.*the reply cannot be encoded")

    def test_a_prefetch_below_the_concurrency_gets_one_warning(self) -> None:
        worker = Worker(self, SERVES)
        for prefetch, warnings in (4, 0), (3, 1), (3, 1):
            worker.handle(payload="1", prefetch=prefetch)
            self.assertEqual(worker.output().count("raise mailbox.prefetch"), warnings)


class Context(unittest.TestCase):
    def test_each_message_in_each_thread_begins_with_the_context_of_serve(self) -> None:
        program = """
            import contextvars
            tenant, both = contextvars.ContextVar("tenant", default="missing"), threading.Barrier(2)
            def handler(message):
                found = tenant.get()
                tenant.set(message.id)
                both.wait()
                return found
            tenant.set("of serve")
            pando.serve(handler, concurrency=2)
        """
        worker = Worker(self, program)
        worker.give(*"abcd", asked=True)
        lines = [worker.hear() for _ in range(8)]
        self.assertEqual([line["reply"] for line in lines if line["type"] == "done"], ["of serve"] * 4)
