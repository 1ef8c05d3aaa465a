"""The trees, and the clients that use them throughout the run."""

import itertools
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

from harness.checks import NotYet, eventually
from harness.client import fetch
from harness.cluster import NODES
from harness.repeater import Repeater, stop
from manual.terminal import REPOSITORY, Failure

from soaking.cluster import SoakCluster
from soaking.mail import Mail

HERE = Path(__file__).parent
SERVICE = "http://127.0.0.1:18080/"
READS = ("/v1/status", "/v1/explain/soak/counters", "/v1/events?limit=50", "/v1/logs/soak?tail=10", "/metrics")


class Client(Repeater):
    """Repeats one request, on each node in turn."""

    def __init__(self, name: str, pause: float, request: Callable[[str], object]) -> None:
        super().__init__(pause, self.ask_next_node)
        self.name = name
        self.request = request
        self.nodes = itertools.cycle(NODES)
        self.answered = dict.fromkeys(NODES, 0)

    def ask_next_node(self) -> None:
        node = next(self.nodes)
        self.request(node)
        self.answered[node] += 1

    def check_progress(self, before: dict[str, int]) -> None:
        unexplained = [failure for failure in self.failures if not isinstance(failure, NotYet)]
        if unexplained or not self.is_alive():
            raise Failure(f"the client for {self.name} has failed: {unexplained[:1]}")
        for node in NODES:
            if self.answered[node] == before[node]:
                raise NotYet(f"the client for {self.name} has no success on {node}: {self.failures[-1:]}")


class Workload:
    def __init__(self, cluster: SoakCluster) -> None:
        self.cluster = cluster
        self.mail = Mail(cluster)
        self.version = 0
        self.successes = {"/jobs/often": 0, "/jobs/cron": 0}
        self.clients = [
            Client("batches of messages", 1, self.mail.send),
            # All nodes share the address of the service.
            Client("the service", 0.25, lambda _: fetch("GET", SERVICE)),
            Client("runs of a job", 0.5, partial(cluster.request, "POST", "/v1/run-job/jobs/often")),
            *(Client(path, 4, partial(cluster.request, "GET", path)) for path in READS),
        ]

    def start(self) -> None:
        home = self.cluster.terminal.home
        shutil.copytree(REPOSITORY / "protocol/python/pando", home / "pando", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("counter.py", "soak.toml", "jobs.toml"):
            shutil.copy(HERE / name, home)
        self.cluster.terminal.run("pando apply jobs.toml --wait")
        self.update()
        for client in self.clients:
            client.start()

    def update(self) -> None:
        """Rolls out a new version of the service and the workers."""
        self.version += 1
        greeting = f"version-{self.version:05}"
        self.cluster.terminal.run(f"sed s/VERSION/{greeting}/ soak.toml >next.toml && pando apply next.toml --wait")

        def is_served() -> None:
            page = fetch("GET", SERVICE)
            if greeting not in page:
                raise Failure(f"the update to {greeting} is complete, but the service answers {page!r}")

        eventually(is_served)

    def check(self) -> None:
        """Every client gets answers again, and no message is lost."""
        for check in [partial(client.check_progress, client.answered.copy()) for client in self.clients]:
            eventually(check)
        self.mail.check()

    def check_jobs(self) -> None:
        """Each job has succeeded since the last call."""

        def have_succeeded() -> None:
            now = {job["path"]: job["succeeded"] for job in self.cluster.get("/v1/jobs")}
            for path, before in self.successes.items():
                if now.get(path, 0) <= before:
                    raise NotYet(f"{path} has not succeeded again")
            self.successes = now

        eventually(have_succeeded)

    def stop(self) -> None:
        stop(*self.clients)

    def table(self) -> str:
        lines = [f"{'requests, also during faults':<32}{'succeeded':>10}{'failed':>10}"]
        lines += [f"{client.name:<32}{sum(client.answered.values()):10}{len(client.failures):10}" for client in self.clients]
        lines += ["", self.mail.summary()]
        lines += [f"{path} succeeded {count} times." for path, count in self.successes.items()]
        return "\n".join(lines)
