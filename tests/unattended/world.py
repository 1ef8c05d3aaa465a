"""One cluster with default certificates and timers, its site and its surroundings."""

import json
import shutil
from pathlib import Path
from typing import Any

from manual.terminal import REPOSITORY, Failure, Terminal
from soaking.cluster import NotYet, eventually

from harness.machines import Machine, build_network
from unattended.outside import Dependency, NameServer, Webhook
from unattended.visitor import Visitor


def find_faketime() -> Path | None:
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


class World:
    def __init__(self, terminal: Terminal, nodes: int) -> None:
        self.terminal = terminal
        build_network(terminal)
        self.machines = [Machine(terminal, number + 1) for number in range(nodes)]
        self.dependency = Dependency()
        self.name_server = NameServer({machine.name: machine.address for machine in self.machines})
        self.webhook = Webhook()
        self.visitor = Visitor([machine.address for machine in self.machines])
        self.in_containers = False
        self.version = 1
        # What the present event has measured.
        self.notes: list[str] = []
        self.clock = terminal.home / "clock"
        self.day = 0
        self.advance_clocks(0)
        self.with_clock = (
            f"env LD_PRELOAD={find_faketime()} FAKETIME_TIMESTAMP_FILE={self.clock} FAKETIME_CACHE_DURATION=1"
            " FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0"
        )

    def install(self) -> None:
        """Runs the only commands that change the cluster, apart from the deploy."""
        nodes = " ".join(f"--node {machine.name}" for machine in self.machines)
        endpoints = ",".join(f"{machine.address}:7400" for machine in self.machines)
        self.terminal.run(f"pando certs --ca ca --cluster year {nodes}")
        # The certificate of a person lasts a year by default, but the checks must still read the state on day 400.
        self.terminal.run(f"pando certs --ca ca --admin --days 2y --endpoints {endpoints}")
        (self.terminal.home / "data").mkdir()
        self.boot()
        eventually(self.check_nodes)
        shutil.copytree(Path(__file__).parent, self.terminal.home / "site")
        shutil.copytree(REPOSITORY / "protocol/python/pando", self.terminal.home / "site/pando")
        self.terminal.run(f"pando apply examples/alerts.toml --var webhook={Webhook.url} --var heartbeat={Webhook.url} --wait")
        self.terminal.run("pando apply site/site.toml")

    def deploy(self) -> None:
        """Applies the next version of the programs, and does not wait."""
        program = self.terminal.home / "site/app.py"
        program.write_text(program.read_text().replace(f"VERSION = {self.version}\n", f"VERSION = {self.version + 1}\n"))
        self.version += 1
        self.terminal.run(f"{self.with_clock} pando apply site/site.toml")

    def boot(self) -> None:
        voters = ",".join(f"{machine.name}={machine.endpoint}" for machine in self.machines)
        for machine in self.machines:
            machine.boot(self.with_clock, voters, self.in_containers)

    def advance_clocks(self, days: int) -> None:
        self.day += days
        new = self.clock.with_suffix(".new")
        new.write_text(f"+{self.day}d")
        new.replace(self.clock)

    def read(self, command: str) -> Any:
        try:
            return json.loads(self.terminal.run(f"{self.with_clock} pando {command} --output json 2>/dev/null"))
        except Failure as failure:
            raise NotYet(f"`pando {command}` fails") from failure

    def check_nodes(self) -> None:
        for machine in self.machines:
            machine.check()
        up = [node["name"] for node in self.read("node ls") if node["state"] == "up"]
        if len(up) != len(self.machines):
            raise NotYet(f"the nodes that are up are {up}")
