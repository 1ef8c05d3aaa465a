"""Reads the state of a cluster, and runs one with `pando dev`."""

import json
import shutil
from pathlib import Path
from typing import Any

from manual.terminal import THREE_NODES_ARE_UP, Failure, Terminal

from harness.checks import NotYet

NODES = ("n1", "n2", "n3")


class Cluster:
    def __init__(self, terminal: Terminal, logs: dict[str, Path]) -> None:
        self.terminal = terminal
        # The log file of each node.
        self.logs = logs
        # The nodes and the commands that read their state start with these words, such as `env NAME=VALUE`.
        self.prefix = ""

    def read(self, command: str) -> Any:
        try:
            return json.loads(self.terminal.run(f"{self.prefix} pando {command} --output json 2>errors || ! cat errors"))
        except Failure as failure:
            raise NotYet(str(failure)) from failure

    def nodes(self) -> Any:
        return self.read("node ls")

    def tree(self, path: str) -> Any:
        return self.read(f"tree {path}")

    def processes(self, path: str) -> list[Any]:
        """The rows of all processes at or below this path."""
        return [row for row in self.tree(path) if row["kind"] == "process"]

    def running(self, path: str) -> list[Any]:
        return [row for row in self.processes(path) if row["state"] == "running"]

    def incarnations(self, *paths: str) -> dict[str, int]:
        """The present run of each process at or below these paths. All of them must run."""
        rows = [row for path in paths for row in self.processes(path)]
        if others := {row["path"]: row["state"] for row in rows if row["state"] != "running"}:
            raise NotYet(f"these do not run: {others}")
        return {row["path"]: row["incarnation"] for row in rows}

    def make_leader(self, node: str) -> None:
        self.terminal.until(f"pando cluster transfer {node}")

    def check_nodes(self, without: str | None = None) -> None:
        up = {node["name"] for node in self.nodes() if node["state"] == "up"}
        if up != self.logs.keys() - {without}:
            raise NotYet(f"the nodes that are up are {sorted(up)}")

    def check_no_crash(self) -> None:
        for node, log in self.logs.items():
            if b"panicked" in log.read_bytes():
                raise Failure(f"the log of {node} has a panic")

    def keep_logs(self, folder: Path) -> None:
        for name, log in {**self.logs, "servers": self.terminal.home / "servers.log"}.items():
            if log.exists():
                shutil.copy(log, folder / f"{name}.log")

    def close(self) -> None:
        """Ends the processes that the terminal has not started."""


class DevCluster(Cluster):
    """Three nodes of `pando dev`."""

    def __init__(self, terminal: Terminal) -> None:
        self.folder = terminal.home / "cluster"
        super().__init__(terminal, {node: self.folder / node / "node.log" for node in NODES})

    def start(self, flags: str = "") -> None:
        self.terminal.start(f"{self.prefix} pando dev --data cluster {flags}")
        self.terminal.until(THREE_NODES_ARE_UP)

    def pid(self, node: str) -> int:
        try:
            return int(json.loads((self.folder / node / "process.json").read_text())["pid"])
        except FileNotFoundError as error:
            raise Failure(f"{node} has ended by itself") from error
