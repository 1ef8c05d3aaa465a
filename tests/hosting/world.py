"""The machines of a site, a name server for its host names, and an authority for its certificates."""

import shutil
from pathlib import Path

from harness.checks import NotYet
from harness.client import Client
from harness.machines import Machine, MachineCluster
from manual.terminal import Terminal

from hosting.authority import Authority

HOSTS = ("blog.test", "www.blog.test")


class World(MachineCluster):
    def __init__(self, terminal: Terminal, nodes: int) -> None:
        super().__init__(terminal, nodes, with_cgroups=True)
        self.point_names_at(self.machines[0])
        self.authority = Authority(terminal)
        self.clients = [Client(machine.address, self.authority.root) for machine in self.machines]

    def point_names_at(self, machine: Machine) -> None:
        for host in HOSTS:
            self.name_server.addresses[host.partition(".")[0]] = machine.address

    def machine_of(self, path: str) -> Machine:
        if not (rows := self.running(path)):
            raise NotYet(f"{path} does not run")
        return next(machine for machine in self.machines if machine.name == rows[0]["node"])

    def keep_logs(self, folder: Path) -> None:
        super().keep_logs(folder)
        for spec in self.terminal.home.glob("blog/pando.toml"):
            shutil.copy(spec, folder)
