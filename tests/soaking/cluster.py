"""Three nodes of `pando dev`. Their state comes from the HTTP API of the one node that never hangs."""

import json
from pathlib import Path
from typing import Any

from harness.checks import NotYet, eventually
from harness.client import fetch
from harness.cluster import NODES, DevCluster

# A new process hides the leaks of the old one, so no fault ends or replaces the process of this node.
SURVIVOR = "n1"


class SoakCluster(DevCluster):
    def start(self, flags: str = "") -> None:
        # The smallest Raft log reaches its bound within minutes.
        self.prefix = "env PANDO_NODE_LOG_SIZE=1MiB"
        super().start(flags)
        self.ports = {node["name"]: node["http"] for node in json.loads((self.folder / "dev.json").read_text())["nodes"]}
        token = self.read("token create soak --role admin")["token"]
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def request(self, method: str, path: str, node: str = SURVIVOR, body: bytes | None = None) -> str:
        return fetch(method, f"http://127.0.0.1:{self.ports[node]}{path}", self.headers, body)

    def get(self, path: str) -> Any:
        return json.loads(self.request("GET", path))

    def nodes(self) -> Any:
        return self.get("/v1/nodes")

    def tree(self, path: str) -> Any:
        return self.get(f"/v1/tree{path}")

    def arrange(self) -> None:
        """Gives each node the same role and share of children as before, so that its samples can be compared."""
        self.make_leader(SURVIVOR)
        # Placement avoids a node that was lost, until it is undrained.
        for node in NODES:
            self.terminal.until(f"pando node undrain {node}")
        # A worker that a poison message crashes before its turn restarts on its old node.
        self.terminal.until("pando rebalance")

    def wait_until_whole(self, without: str | None = None) -> None:
        """Waits until all other nodes are up, and all children run on those."""

        def check() -> None:
            self.check_nodes(without)
            up = set(NODES) - {without}
            running = [row["path"] for row in self.running("/soak") if row["node"] in up]
            for child, count in {"web": 3, "counters": 3, "group": 2, "talker": len(up)}.items():
                found = sum(path.startswith(f"/soak/{child}/") for path in running)
                if found != count:
                    raise NotYet(f"/soak/{child} has {found} running processes instead of {count}")

        eventually(check)

    def keep_logs(self, folder: Path) -> None:
        super().keep_logs(folder)
        (folder / "sizes.txt").write_text(self.terminal.run("du -ak cluster; true"))
