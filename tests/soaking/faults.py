"""The faults and the planned work. Each function brings its node back before it returns."""

import os
import re
import signal
from contextlib import suppress

from harness.checks import NotYet, eventually
from manual.terminal import Failure

from soaking.cluster import SURVIVOR, SoakCluster

# The start of the ELF note that holds the build id.
BUILD_ID = re.compile(rb"\x04\0\0\0.\0\0\0\x03\0\0\0GNU\0", re.DOTALL)


def kill(cluster: SoakCluster, node: str) -> None:
    cluster.terminal.run(f"pando dev kill {node}")
    cluster.wait_until_whole(without=node)
    cluster.terminal.run(f"pando dev start {node}")


def hang(cluster: SoakCluster, node: str) -> None:
    process = os.pidfd_open(cluster.pid(node))
    try:
        signal.pidfd_send_signal(process, signal.SIGSTOP)
        cluster.wait_until_whole(without=node)
    finally:
        with suppress(ProcessLookupError):
            signal.pidfd_send_signal(process, signal.SIGCONT)
        os.close(process)


def kill_the_leader(cluster: SoakCluster, node: str) -> None:
    cluster.make_leader(node)
    kill(cluster, node)


def hang_the_leader(cluster: SoakCluster, node: str) -> None:
    cluster.make_leader(node)
    hang(cluster, node)


def kill_children_of(cluster: SoakCluster, node: str) -> None:
    """Also kills the first process of the group, wherever it runs."""
    rows = eventually(lambda: cluster.processes("/soak"))
    local = [row for row in rows if row["node"] == node and not row["path"].startswith("/soak/group/")]
    victims = local + [row for row in rows if row["path"] == "/soak/group/first"]
    for row in victims:
        cluster.terminal.until(f"pando kill {row['path']}")

    def have_ended() -> None:
        runs = {row["incarnation"] for row in cluster.running("/soak")}
        if any(row["incarnation"] in runs for row in victims):
            raise NotYet("a killed child still counts as running")

    eventually(have_ended)


def drain(cluster: SoakCluster, node: str) -> None:
    cluster.terminal.run(f"pando node drain {node}")
    cluster.wait_until_whole(without=node)
    cluster.terminal.run(f"pando node undrain {node}")


def upgrade_in_place(cluster: SoakCluster, node: str) -> None:
    install_another_build(cluster)
    output = cluster.terminal.run(f"pando node upgrade {node}")
    if not re.search(r"children that kept running: [1-9]", output):
        raise Failure(f"the upgrade of {node} has kept no child running:\n{output}")


def install_another_build(cluster: SoakCluster) -> None:
    """An upgrade skips a node that runs the installed build, so each one needs a new build id."""
    installed = cluster.terminal.home / "programs/pando-node"
    program = installed.read_bytes()
    note = BUILD_ID.search(program)
    if not note:
        raise Failure("pando-node has no build id: link it with --build-id")
    new = installed.with_suffix(".new")
    new.write_bytes(program[: note.end()] + os.urandom(4) + program[note.end() + 4 :])
    new.chmod(0o755)
    new.replace(installed)


# The first five have one of each kind, for short runs.
SCHEDULE = (
    (kill_the_leader, "n2"),
    (hang, "n3"),
    (kill_children_of, SURVIVOR),
    (upgrade_in_place, "n2"),
    (drain, SURVIVOR),
    (kill, "n3"),
    (hang_the_leader, "n2"),
    (upgrade_in_place, "n3"),
    (kill_children_of, "n3"),
    (drain, "n2"),
)
