"""Runs commands as a reader would, in a temporary home folder and a private network."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import which

REPOSITORY = Path(__file__).resolve().parents[2]
# Seconds for one command or condition. Most take less than one on an idle machine.
LIMIT = 90
THREE_NODES_ARE_UP = """test "$(pando node ls --output json | grep -c '"state": "up"')" = 3"""
INSIDE = "PANDO_MANUAL_INSIDE"


class Failure(Exception):
    """A command did not do what the manual says."""


def enter_private_network(*flags: str) -> None:
    """Restarts this script in a new network namespace, so that the examples can use fixed ports and addresses."""
    for program, package in (("unshare", "util-linux"), ("ip", "iproute2")):
        if not which(program):
            sys.exit(f"cannot create a private network because {program} is missing: install {package}")
    if INSIDE not in os.environ:
        user = ["--user", "--map-root-user"] if os.geteuid() else []
        command = ["unshare", "--net", *flags, *user, sys.executable, *sys.argv]
        os.execvpe("unshare", command, {**os.environ, INSIDE: "1", "PYTHONUTF8": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


class Terminal:
    """A folder with `examples`, `protocol` and `target/debug`, like a checkout, and the servers that were started in it."""

    def __init__(self, home: Path, programs: Path, limit: int = LIMIT) -> None:
        self.home = home
        self.limit = limit
        self.dev_flags = ""
        self.servers: list[subprocess.Popen[bytes]] = []
        self.environment = {"HOME": str(home), "PATH": f"{programs}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
        home.chmod(0o711)  # Children with another user have their folders below it.
        (home / "examples").symlink_to(REPOSITORY / "examples")
        (home / "protocol").symlink_to(REPOSITORY / "protocol")
        (home / "tests").symlink_to(REPOSITORY / "tests")
        (home / "target").mkdir()
        (home / "target/debug").symlink_to(programs)

    def run(self, command: str) -> str:
        """Returns the output of a command, or raises Failure if the command fails."""
        with subprocess.Popen(
            ["timeout", str(self.limit), "bash", "-o", "pipefail", "-c", command],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                output, _ = process.communicate()
            except KeyboardInterrupt:
                # `timeout` passes this signal on to all processes of the command.
                process.terminate()
                process.wait()
                raise
        if process.returncode:
            raise Failure(f"`{command}` exited with {process.returncode}:\n{output}")
        return output

    def until(self, command: str) -> str:
        """Repeats a command until it succeeds."""
        deadline = time.monotonic() + self.limit
        while True:
            if any(server.poll() is not None for server in self.servers):
                raise Failure(f"a server has exited:\n{(self.home / 'servers.log').read_text()}")
            try:
                return self.run(command)
            except Failure:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)

    def start(self, command: str) -> None:
        """Starts a server, which runs until the terminal is closed."""
        with (self.home / "servers.log").open("ab") as log:
            shell = ["bash", "-c", f"exec {command}"]
            self.servers.append(
                subprocess.Popen(
                    shell, cwd=self.home, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
                )
            )

    def evidence(self) -> str:
        """What explains a failure: the state of the cluster, the last output of its children, and the ports and the disk."""
        return self.run(
            "timeout 10 pando status; timeout 10 pando events | tail -n 40;"
            "for tree in $(timeout 10 pando tree | grep -o '^/[^ ]*' | head -n 15); do timeout 3 pando logs $tree --tail 20; done;"
            "ss -ltnp; df -h .; true"
        )

    def dev_url(self) -> str:
        """The HTTP address of the first node of `pando dev`."""
        layout = json.loads((self.home / ".local/state/pando/dev/dev.json").read_text())
        return f"http://127.0.0.1:{layout['nodes'][0]['http']}"

    def close(self) -> None:
        for server in self.servers:
            server.send_signal(signal.SIGTERM)
        for server in self.servers:
            try:
                server.wait(LIMIT)
            except subprocess.TimeoutExpired:
                server.kill()
                server.wait()


@contextmanager
def open_terminal(programs: Path) -> Iterator[Terminal]:
    for name in ("pando", "pando-node", "shop-web", "shop-load", "shop-feed", "mail-worker"):
        if not (programs / name).is_file():
            sys.exit(f"{programs} does not contain {name}: run `cargo build` and pass target/debug")
    with tempfile.TemporaryDirectory() as home:
        terminal = Terminal(Path(home), programs.resolve())
        try:
            yield terminal
        finally:
            terminal.close()
