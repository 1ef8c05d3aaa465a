"""Three nodes of `pando dev`, with a copy of the programs that an upgrade may replace."""

import http.client
import json
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from manual.terminal import THREE_NODES_ARE_UP, Failure, Terminal

NODES = ("n1", "n2", "n3")
# A new process hides the leaks of the old one, so no fault ends or replaces the process of this node.
SURVIVOR = "n1"
# The seconds for a condition. A cron job needs a minute, and so does the end of a lease after an upgrade.
PATIENCE = 180
# The seconds for a command. This is more than the five minutes after which `pando` gives up and says why.
COMMAND_LIMIT = 330


class NotYet(Failure):
    """Something is not so now, but a fault may explain that."""


def eventually(check: Callable[[], object]) -> None:
    """Repeats a check until it passes."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            check()
            return
        except NotYet as why:
            if time.monotonic() > deadline:
                raise Failure(f"after {PATIENCE} s, {why}") from why
            time.sleep(0.5)


def fetch(port: int, method: str, path: str, headers: dict[str, str], body: str | None = None) -> bytes:
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise NotYet(f"{method} {path} gets no answer: {error!r}") from error
    if response.status >= 300:
        kind = NotYet if response.status in (409, 429, 503, 504) else Failure
        raise kind(f"{method} {path} gets the status {response.status}: {content.decode()}")
    return content


class Cluster:
    def __init__(self, terminal: Terminal, programs: Path) -> None:
        self.terminal = terminal
        self.programs = programs
        self.folder = terminal.home / "cluster"
        # The smallest Raft log reaches its bound within minutes.
        terminal.start("env PANDO_NODE_LOG_SIZE=1MiB pando dev --data cluster")
        terminal.until(THREE_NODES_ARE_UP)
        self.ports = {node["name"]: node["http"] for node in json.loads((self.folder / "dev.json").read_text())["nodes"]}
        token = json.loads(terminal.run("pando token create soak --role admin --output json"))["token"]
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def request(self, method: str, path: str, node: str = SURVIVOR, body: str | None = None) -> bytes:
        return fetch(self.ports[node], method, path, self.headers, body)

    def read(self, path: str) -> Any:
        return json.loads(self.request("GET", path))

    def pid(self, node: str) -> int:
        try:
            return int(json.loads((self.folder / node / "process.json").read_text())["pid"])
        except FileNotFoundError as error:
            raise Failure(f"{node} has ended by itself") from error

    def make_leader(self, node: str) -> None:
        self.terminal.until(f"pando cluster transfer {node}")

    def arrange(self) -> None:
        """Gives each node the same role and share of children as before, so that its samples can be compared."""
        self.make_leader(SURVIVOR)
        # Placement avoids a node that was lost, until it is undrained.
        for node in NODES:
            self.terminal.until(f"pando node undrain {node}")
        self.terminal.run("pando rebalance")

    def wait_until_whole(self, without: str | None = None) -> None:
        """Waits until all other nodes are up, and all children run on those."""

        def check() -> None:
            up = {node["name"] for node in self.read("/v1/nodes") if node["state"] == "up"}
            if up != set(NODES) - {without}:
                raise NotYet(f"the nodes that are up are {sorted(up)}")
            rows = self.read("/v1/tree/soak")
            running = [row["path"] for row in rows if row["kind"] == "process" and row["state"] == "running" and row["node"] in up]
            for child, count in {"web": 3, "counters": 3, "group": 2, "talker": len(up)}.items():
                found = sum(path.startswith(f"/soak/{child}/") for path in running)
                if found != count:
                    raise NotYet(f"/soak/{child} has {found} running processes instead of {count}")

        eventually(check)

    def check_logs(self) -> None:
        for node in NODES:
            if b"panicked" in (self.folder / node / "node.log").read_bytes():
                raise Failure(f"the log of {node} has a panic")


@contextmanager
def open_cluster(programs: Path) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as home:
        copies = Path(home) / "programs"
        copies.mkdir()
        for name in ("pando", "pando-node", "shop-web"):
            if not (programs / name).is_file():
                sys.exit(f"{programs} does not contain {name}: run `cargo build --release` and pass target/release")
            shutil.copy(programs / name, copies)
        with closing(Terminal(Path(home), copies, COMMAND_LIMIT)) as terminal:
            yield Cluster(terminal, copies)
