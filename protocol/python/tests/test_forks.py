"""Handlers and senders that start processes."""

import signal
import unittest
from typing import Any

from fakes import SOON, Program, Worker, echo_node, http_node, response

POOL = """
    import multiprocessing
    def ask(number):
        return pando.ask_blocking("/t/m", number).json
    def linger(started):
        started.send(None)
        while True:
            time.sleep(0.05)
    async def handler(message):
        context = multiprocessing.get_context(message.text)
        first = ask(0)
        with context.Pool(1) as pool:
            replies = pool.map(ask, [1, 2])
            ours, theirs = context.Pipe()
            pool.apply_async(linger, [theirs])
            ours.recv()
            (process,) = multiprocessing.active_children()
        return [first, *replies, (await pando.ask("/t/m", 3)).json, process.exitcode]
    async def main():
        {}
    if __name__ == "__main__":
        asyncio.run(main())
"""


class Forks(unittest.TestCase):
    def test_a_pool_can_ask_and_is_terminated_whatever_handles_the_signals_of_its_parent(self) -> None:
        in_loop = "asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, os._exit, 9)"
        for main in [
            "signal.signal(signal.SIGTERM, print); await pando.serve_async(handler)",
            f"{in_loop}; await pando.serve_async(handler)",
            f"{in_loop}; await asyncio.to_thread(pando.serve, handler)",
        ]:
            worker = Worker(self, POOL.format(main), PANDO_NODE_SOCKET=echo_node(self))
            for method in "fork", "spawn":
                self.assertEqual(worker.handle(payload=method, asked=True), {"type": "done", "reply": f"[0,1,2,3,{-signal.SIGTERM}]"})

    def test_a_signal_to_a_fork_does_not_reach_the_loop_of_its_parent(self) -> None:
        program = """
            async def handler(message):
                asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, os._exit, 9)
                if not os.fork():
                    signal.raise_signal(signal.SIGUSR1)
                    os._exit(0)
                os.wait()
            pando.serve(handler)
        """
        worker = Worker(self, program)
        self.assertEqual([worker.handle(), worker.handle()], [{"type": "done"}] * 2)

    def test_a_fork_never_runs_the_loop_of_its_parent(self) -> None:
        program = """
            async def fork(how):
                asyncio.get_running_loop().call_soon(print, "a neighbour ran")
                if os.fork():
                    return os.waitstatus_to_exitcode(os.wait()[1])
                if how == "exit":
                    sys.exit(7)
                if how == "await":
                    await asyncio.sleep(0)
            async def handler(message):
                return (await asyncio.gather(pando.ask("/t/m"), fork(message.text)))[1]
            pando.serve(handler)
        """
        worker = Worker(self, program, PANDO_NODE_SOCKET=echo_node(self))
        for how, status in ("exit", "7"), ("return", "0"), ("await", "1"):
            self.assertEqual(worker.handle(payload=how, asked=True), {"type": "done", "reply": status})
        self.assertEqual(worker.output().count("a neighbour ran"), 3)

    def test_a_fork_that_cleans_up_spares_the_connections_of_its_parent(self) -> None:
        seen: list[Any] = []
        source = "import os, pando\nclient = pando.Client()\nclient.send_blocking('/t/m')\n"
        source += "if os.fork(): os.wait(); client.send_blocking('/t/m')\nelse: del client"
        patient = f"import pando._http_api; pando._http_api.PATIENCE = {SOON}\n"
        program = Program(self, patient + source, {"PANDO_URLS": http_node(self, seen, lambda _: response())})
        self.assertEqual((program.process.wait(SOON), len(seen)), (0, 2), program.output())
