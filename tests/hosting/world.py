"""The machines of a site, a name server for its host names, and an authority for its certificates."""

import json
from typing import Any

from manual.terminal import Failure, Terminal
from soaking.cluster import NotYet, eventually
from harness.machines import Machine, build_network
from unattended.outside import NameServer

from hosting.authority import Authority
from harness.client import Client

HOSTS = ("blog.test", "www.blog.test")


class World:
    def __init__(self, terminal: Terminal, nodes: int) -> None:
        self.terminal = terminal
        build_network(terminal)
        self.machines = [Machine(terminal, number + 1) for number in range(nodes)]
        self.name_server = NameServer({machine.name: machine.address for machine in self.machines})
        self.point_names_at(self.machines[0])
        self.authority = Authority(terminal)
        self.clients = [Client(machine.address, self.authority.root) for machine in self.machines]

    def boot(self) -> None:
        nodes = " ".join(f"--node {machine.name}" for machine in self.machines)
        endpoints = ",".join(f"{machine.address}:7400" for machine in self.machines)
        self.terminal.run(f"pando certs --ca ca --cluster site {nodes} && pando certs --ca ca --admin --endpoints {endpoints}")
        (self.terminal.home / "data").mkdir()
        voters = ",".join(f"{machine.name}={machine.endpoint}" for machine in self.machines)
        for machine in self.machines:
            machine.boot("", voters, in_container=False, with_cgroups=True)
        eventually(self.check_nodes)

    def point_names_at(self, machine: Machine) -> None:
        for host in HOSTS:
            self.name_server.addresses[host.partition(".")[0]] = machine.address

    def process(self, path: str) -> Any:
        """The row of a running process."""
        (row,) = self.read(f"tree {path}")
        if row["state"] != "running":
            raise NotYet(f"{path} is {row['state']}")
        return row

    def machine_of(self, path: str) -> Machine:
        node = self.process(path)["node"]
        return next(machine for machine in self.machines if machine.name == node)

    def read(self, command: str) -> Any:
        try:
            return json.loads(self.terminal.run(f"pando {command} --output json 2>/dev/null"))
        except Failure as failure:
            raise NotYet(f"`pando {command}` fails") from failure

    def check_nodes(self) -> None:
        for machine in self.machines:
            machine.check()
        up = [node["name"] for node in self.read("node ls") if node["state"] == "up"]
        if len(up) != len(self.machines):
            raise NotYet(f"the nodes that are up are {up}")
