"""One cluster with default certificates and timers, its site and its surroundings."""

import shutil
from pathlib import Path

from harness.machines import MachineCluster
from manual.terminal import REPOSITORY, Terminal

from unattended.outside import Dependency, Webhook
from unattended.visitor import Visitor


def find_faketime() -> Path | None:
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)


class World(MachineCluster):
    def __init__(self, terminal: Terminal, nodes: int) -> None:
        super().__init__(terminal, nodes)
        self.dependency = Dependency()
        self.webhook = Webhook()
        self.visitor = Visitor([machine.address for machine in self.machines])
        self.version = 1
        # What the present event has measured.
        self.notes: list[str] = []
        self.clock = terminal.home / "clock"
        self.day = 0
        self.advance_clocks(0)
        self.prefix = (
            f"env LD_PRELOAD={find_faketime()} FAKETIME_TIMESTAMP_FILE={self.clock} FAKETIME_CACHE_DURATION=1"
            " FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0"
        )

    def install(self) -> None:
        """Runs the only commands that change the cluster, apart from the deploy."""
        self.start()
        shutil.copytree(Path(__file__).parent, self.terminal.home / "site")
        shutil.copytree(REPOSITORY / "protocol/python/pando", self.terminal.home / "site/pando")
        self.terminal.run(f"pando apply examples/alerts.toml --var webhook={Webhook.url} --var heartbeat={Webhook.url} --wait")
        self.terminal.run("pando apply site/site.toml")

    def deploy(self) -> None:
        """Applies the next version of the programs, and does not wait."""
        program = self.terminal.home / "site/app.py"
        program.write_text(program.read_text().replace(f"VERSION = {self.version}\n", f"VERSION = {self.version + 1}\n"))
        self.version += 1
        self.terminal.run(f"{self.prefix} pando apply site/site.toml")

    def advance_clocks(self, days: int) -> None:
        self.day += days
        new = self.clock.with_suffix(".new")
        new.write_text(f"+{self.day}d")
        new.replace(self.clock)

    def keep_logs(self, folder: Path) -> None:
        super().keep_logs(folder)
        (folder / "calls.txt").write_text("".join(f"{call.text}\n" for call in self.webhook.calls))
