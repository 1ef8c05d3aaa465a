"""Visits the site through each node, and records its outages."""

import json
import threading
import time

from harness.client import fetch
from harness.repeater import Repeater
from manual.terminal import Failure


class Visitor:
    """The site counts as up only if it answers through all nodes. All times are those of the monotonic clock."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = addresses
        # The beginning and the end of each outage that is over.
        self.outages: list[tuple[float, float]] = []
        self.is_up = False
        self.up_since = 0.0
        self.last_answer = 0.0
        self.last_error = "no visit has ended"
        # When the cron job has sent the newest order that the worker has stored.
        self.last_order = 0.0
        self.visits = 0
        self.version = 0
        self.has_lost_rows = False
        # No visit happens while another thread holds this.
        self.pause = threading.Lock()
        Repeater(1, self.visit_all).start()

    def visit_all(self) -> None:
        was_up = self.is_up
        with self.pause:
            self.is_up = all(self.visit(address) for address in self.addresses)
        now = time.monotonic()
        if self.is_up and not was_up:
            self.up_since = now
            if self.last_answer:
                self.outages.append((self.last_answer, now))
        if self.is_up:
            self.last_answer = now

    def seconds_down(self, began: float, ended: float) -> float:
        """Counts from the last answer before each outage to the first one after it. Only outages that are over count."""
        return sum(max(min(end, ended) - max(start, began), 0) for start, end in self.outages)

    def visit(self, address: str) -> bool:
        try:
            page = json.loads(fetch("GET", f"http://{address}:8080/"))
        except (Failure, ValueError) as error:
            self.last_error = f"{address} gave {error!r}"
            return False
        if page["visits"] <= self.visits:
            self.has_lost_rows = True
        self.visits = page["visits"]
        self.last_order = page["last_order"]
        self.version = page["version"]
        return True
