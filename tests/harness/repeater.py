"""A thread for a visitor or a client."""

import threading
from collections.abc import Callable

from manual.terminal import Failure


class Repeater(threading.Thread):
    """Repeats a step until it is stopped, with a pause of some seconds before each, and collects its failures."""

    def __init__(self, pause: float, step: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.pause = pause
        self.step = step
        self.failures: list[Failure] = []
        self.must_stop = threading.Event()

    def run(self) -> None:
        while not self.must_stop.wait(self.pause):
            try:
                self.step()
            except Failure as failure:
                self.failures.append(failure)


def stop(*repeaters: Repeater) -> None:
    for repeater in repeaters:
        repeater.must_stop.set()
    for repeater in repeaters:
        if repeater.is_alive():
            repeater.join()
