"""Machines made of namespaces. Each has its own network, boot id and shared memory, and runs one node."""

import os
import signal
import subprocess
import time
import uuid
from contextlib import suppress
from pathlib import Path

from manual.terminal import Failure, Terminal

from unattended import outside

# The packaged service allows a node this many seconds to stop.
STOP_LIMIT = 45


def build_network(terminal: Terminal) -> None:
    """Needs a private network and private mounts. The empty /run holds the namespaces, and hides a local cache of names."""
    resolver = Path("/etc/resolv.conf").resolve()
    terminal.run("mount -n -t tmpfs tmpfs /run && mount -n -t tmpfs tmpfs /dev/shm")
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    (terminal.home / "resolv.conf").write_text(f"nameserver {outside.ADDRESS}\n")
    terminal.run("mount --bind resolv.conf /etc/resolv.conf")
    terminal.run("ip link set lo up && ip link add switch address 02:00:00:00:00:fe up type bridge")
    terminal.run(f"ip address add {outside.ADDRESS}/24 dev switch")


class Machine:
    def __init__(self, terminal: Terminal, number: int) -> None:
        self.terminal = terminal
        self.name = f"n{number}"
        self.address = f"10.0.0.{number}"
        self.endpoint = f"{self.name}.year.test:7400"
        self.log = terminal.home / f"{self.name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        terminal.run(f"ip netns add {self.name}")
        terminal.run(f"ip link add {self.name} up master switch type veth peer name eth0 netns {self.name}")
        for step in (f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            terminal.run(f"ip -n {self.name} {step}")

    def boot(self, prefix: str, voters: str, in_container: bool, with_cgroups: bool = False) -> None:
        (self.terminal.home / f"{self.name}.boot").write_text(f"{uuid.uuid4()}\n")
        flags = f"--name {self.name} --identity {self.name} --data data/{self.name} --advertise {self.endpoint} --voters {voters}"
        flags += " --hide ca,admin"
        steps = (
            f"mount --bind {self.name}.boot /proc/sys/kernel/random/boot_id",
            "mount -t tmpfs tmpfs /dev/shm",
            f"exec {prefix} pando-node launch -- pando-node run {flags}",
        )
        container = ["--pid", "--mount-proc"] if in_container else []
        # `ip netns exec` mounts a new /sys without the cgroups, which runc needs.
        enter = ["nsenter", f"--net=/run/netns/{self.name}"] if with_cgroups else ["ip", "netns", "exec", self.name]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*enter, "unshare", "--mount", "--ipc", "--fork", *container, "sh", "-c", " && ".join(steps)],
                cwd=self.terminal.home,
                env=self.terminal.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def begin_shutdown(self) -> None:
        """Sends SIGTERM to the launcher, which is the only child of `unshare`."""
        assert self.process
        launcher = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        os.kill(int(launcher), signal.SIGTERM)

    def wait_until_off(self) -> None:
        if self.process:
            try:
                self.process.wait(STOP_LIMIT)
            except subprocess.TimeoutExpired as error:
                raise Failure(f"{self.name} has not ended within {STOP_LIMIT} s") from error
        self.process = None

    def processes(self) -> list[int]:
        return [int(pid) for pid in self.terminal.run(f"ip netns pids {self.name}").split()]

    def check(self) -> None:
        if self.process and self.process.poll() is not None:
            raise Failure(f"{self.name} has exited with {self.process.returncode}")
        if b"panicked" in self.log.read_bytes():
            raise Failure(f"the log of {self.name} has a panic")


def cut_power(machines: list[Machine]) -> None:
    """Freezes all processes before it kills one, so that none can react to the end of another."""
    signal_all(machines, signal.SIGSTOP)
    while signal_all(machines, signal.SIGKILL):
        time.sleep(0.1)
    for machine in machines:
        machine.wait_until_off()


def signal_all(machines: list[Machine], number: signal.Signals) -> bool:
    """Returns whether there was a process."""
    processes = [pid for machine in machines for pid in machine.processes()]
    for pid in processes:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
    return bool(processes)
