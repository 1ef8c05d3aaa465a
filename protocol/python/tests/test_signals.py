"""A worker inside a program that has its own use for signals."""

import signal
import unittest

from fakes import SOON, Worker, need


class Signals(unittest.TestCase):
    def test_the_handler_of_the_program_runs_too_and_is_restored(self) -> None:
        for number in signal.SIGTERM, signal.SIGINT:
            for install in "signal.signal", "loop.add_signal_handler":
                program = f"""
                    async def main():
                        loop, seen = asyncio.get_running_loop(), asyncio.Event()
                        {install}({number.value}, lambda *_: loop.call_soon_threadsafe(seen.set))
                        before = signal.getsignal({number.value})
                        await pando.serve_async(asyncio.sleep)
                        assert signal.getsignal({number.value}) is before
                        await seen.wait()
                    asyncio.run(main())
                """
                worker = Worker(self, program)
                worker.process.send_signal(number)
                self.assertEqual((worker.process.wait(SOON), worker.output()), (0, ""))

    def test_an_exit_in_the_handler_of_the_program_waits_for_the_started_message(self) -> None:
        for kind in "def", "async def":
            program = f"""
                signal.signal(signal.SIGTERM, lambda *_: sys.exit(5))
                {kind} handler(message):
                    signal.raise_signal(signal.SIGTERM)
                pando.serve(handler)
            """
            worker = Worker(self, program)
            self.assertEqual((worker.handle(), worker.process.wait(SOON)), ({"type": "done"}, 5))

    def test_a_signal_that_another_thread_takes_stops_an_idle_worker(self) -> None:
        for kind in "def", "async def":
            program = f"""
                def take_signal():
                    input()
                    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
                threading.Thread(target=take_signal, daemon=True).start()
                {kind} handler(message):
                    pass
                pando.serve(handler)
            """
            worker = Worker(self, program)
            self.assertEqual(worker.handle(), {"type": "done"})
            worker.release()
            self.assertEqual((worker.process.wait(SOON), worker.output()), (0, ""))

    def test_a_cancelled_worker_gives_the_signals_back_and_spares_a_newer_handler(self) -> None:
        program = """
            async def main():
                task = asyncio.create_task(pando.serve_async(asyncio.sleep))
                await asyncio.sleep(0)
                signal.signal(signal.SIGINT, print)
                task.cancel()
                await asyncio.wait([task])
                assert signal.getsignal(signal.SIGINT) is print
                signal.raise_signal(signal.SIGTERM)
            asyncio.run(main())
        """
        self.assertEqual(Worker(self, program).process.wait(SOON), -signal.SIGTERM)

    def test_the_stop_line_ends_a_worker_in_any_thread_and_a_late_signal_is_harmless(self) -> None:
        in_thread = "threading.Thread(target=pando.serve, args=[print]).start()"
        for program in in_thread, "pando.serve(print); signal.raise_signal(signal.SIGTERM)":
            worker = Worker(self, program)
            worker.say({"type": "stop"})
            self.assertEqual((worker.process.wait(SOON), worker.output()), (0, ""))

    def test_uvicorn_stops_and_its_lifespan_cleans_up(self) -> None:
        need(self, "uvicorn")
        program = """
            import uvicorn
            async def handler(message):
                while not server.started:
                    await asyncio.sleep(0.01)
                message.progress()
                await asyncio.to_thread(input)
            async def app(scope, receive, send):
                await receive()
                task = asyncio.create_task(pando.serve_async(handler))
                await send({"type": "lifespan.startup.complete"})
                await receive()
                await task
                print("cleaned up")
                await send({"type": "lifespan.shutdown.complete"})
            server = uvicorn.Server(uvicorn.Config(app, uds="web", lifespan="on"))
            server.run()
        """
        for number in signal.SIGTERM, signal.SIGINT:
            worker = Worker(self, program)
            worker.give("m")
            self.assertEqual(worker.next(2), ["started m", "progress m"])
            worker.say({"type": "stop"})
            worker.process.send_signal(number)
            worker.release()
            self.assertEqual(worker.next(1), ["done m"])
            worker.process.wait(SOON)
            self.assertIn("cleaned up\n", worker.output())
