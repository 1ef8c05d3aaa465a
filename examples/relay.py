#!/usr/bin/env python3
"""The relay of docker-compose.yml: passes the host's connections on to the dashboard and to the service of any live node."""

import os
import queue
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

DASHBOARD_PORT = 7480
SERVICE_PORT = 18080
# `pando dashboard` checks the login and finds a live voter, but listens only on loopback.
GATEWAY_PORT = 7481
# dashboard-link.sh prints this file.
LINK_FILE = Path("/tmp/dashboard-link")
# A dead container gives no answer at all. So the next node is tried after this many seconds, while the first try goes on.
HEAD_START = 0.25
CONNECT_LIMIT = 5


class Nodes:
    """Connects to the service, first through the node that answered last."""

    def __init__(self, names: list[str]) -> None:
        self.names = names
        self.last = names[0]

    def connect(self) -> socket.socket:
        # A connection that comes too late is closed when this queue is freed.
        answers: queue.Queue[tuple[str, socket.socket]] = queue.Queue()

        def try_node(name: str) -> None:
            with suppress(OSError):
                answers.put((name, socket.create_connection((name, SERVICE_PORT), CONNECT_LIMIT)))

        deadline = time.monotonic() + CONNECT_LIMIT
        while time.monotonic() < deadline:
            for name in sorted(self.names, key=lambda name: name != self.last):
                in_background(try_node, name)
                with suppress(queue.Empty):
                    self.last, connection = answers.get(timeout=HEAD_START)
                    return connection
        raise OSError(f"no node has a service on port {SERVICE_PORT}: apply examples/shop.toml first")


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    nodes = Nodes([endpoint.split(":")[0] for endpoint in os.environ["PANDO_ENDPOINTS"].split(",")])
    in_background(serve, socket.create_server(("", SERVICE_PORT)), nodes.connect)
    in_background(serve, socket.create_server(("", DASHBOARD_PORT)), lambda: socket.create_connection(("127.0.0.1", GATEWAY_PORT)))
    while True:
        run_gateway()
        time.sleep(1)


def run_gateway() -> None:
    """Runs `pando dashboard` until it ends, which it does if no node is up yet."""
    LINK_FILE.unlink(missing_ok=True)
    gateway = subprocess.Popen(["pando", "dashboard", "--no-open", f"--port={GATEWAY_PORT}"], stdout=subprocess.PIPE, text=True)
    for line in gateway.stdout or []:
        link = urlsplit(line.strip())._replace(netloc=f"127.0.0.1:{os.environ['PANDO_DASHBOARD_PORT']}")
        LINK_FILE.write_text(f"{link.geturl()}\n")
        print("relay: `docker-compose exec relay examples/dashboard-link.sh` prints that link", file=sys.stderr)
    gateway.wait()


def serve(listener: socket.socket, connect: Callable[[], socket.socket]) -> None:
    while True:
        try:
            in_background(relay, listener.accept()[0], connect)
        except (OSError, RuntimeError) as error:
            print(f"relay: cannot take a client: {error}", file=sys.stderr)
            time.sleep(1)


def relay(client: socket.socket, connect: Callable[[], socket.socket]) -> None:
    try:
        with client, connect() as server:
            server.settimeout(None)
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests = in_background(copy, client, server)
            copy(server, client)
            requests.join()
    except OSError as error:
        print(f"relay: {error}", file=sys.stderr)


def copy(source: socket.socket, target: socket.socket) -> None:
    closing = socket.SHUT_WR
    try:
        while data := source.recv(65536):
            target.sendall(data)
    except OSError:
        # This also ends the copy in the other direction.
        closing = socket.SHUT_RDWR
    with suppress(OSError):
        target.shutdown(closing)


def in_background(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


if __name__ == "__main__":
    main()
