"""Stand-ins for the three ways in which a node talks to the library."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
import unittest
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pando

# The bound in seconds for anything that takes milliseconds if all is well.
SOON = 60


class Peer:
    """The node's end of a connection with JSON lines."""

    def __init__(self, test: unittest.TestCase, listener: socket.socket) -> None:
        self.socket = listener.accept()[0]
        self.socket.settimeout(SOON)
        self._lines = self.socket.makefile("rb")
        test.addCleanup(self.close)

    def say(self, *lines: dict[str, Any]) -> None:
        self.socket.sendall(b"".join(json.dumps(line).encode() + b"\n" for line in lines))

    def hear(self) -> Any:
        """The next line, or None at the end."""
        line = self._lines.readline()
        self.last_length = len(line)
        return json.loads(line) if line else None

    def close(self) -> None:
        self._lines.close()
        self.socket.close()


def listen(test: unittest.TestCase, address: str) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    test.addCleanup(listener.close)
    listener.settimeout(SOON)
    listener.bind(address)
    listener.listen()
    return listener


def temporary_folder(test: unittest.TestCase) -> str:
    folder = tempfile.TemporaryDirectory()
    test.addCleanup(folder.cleanup)
    return folder.name


class Worker(Peer):
    """Runs a program as a worker. A handler can wait for `release` by reading a line of its standard input."""

    def __init__(self, test: unittest.TestCase, program: str, is_old_node: bool = False) -> None:
        folder = temporary_folder(test)
        listener = listen(test, f"{folder}/socket")
        environment = {"PANDO_SOCKET": f"{folder}/socket", "PYTHONPATH": os.path.dirname(pando.__path__[0])}
        if not is_old_node:
            environment["PANDO_NODE_SOCKET"] = f"{folder}/unused"
        source = "import asyncio, os, sys, threading, time, pando\n" + textwrap.dedent(program)
        self.log = f"{folder}/log"
        with open(self.log, "w") as log:
            command = [sys.executable, "-B", "-c", source]
            self.process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0)
        test.addCleanup(self.process.communicate)
        test.addCleanup(self.process.kill)
        super().__init__(test, listener)
        self.ready = self.hear()

    def give(self, *ids: str, **fields: Any) -> None:
        self.say(*({"type": "message", "id": id, "attempt": 1, "life": 1, "headers": {}, **fields} for id in ids))

    def handle(self, **fields: Any) -> Any:
        """Gives it one message, and returns the result without its id."""
        self.give("m", **fields)
        assert self.hear() == {"type": "started", "id": "m"}
        result = self.hear()
        assert result.pop("id") == "m"
        return result

    def next(self, count: int) -> list[str]:
        return ["{type} {id}".format(**self.hear()) for _ in range(count)]

    def release(self) -> None:
        assert self.process.stdin
        self.process.stdin.write(b"\n")

    def output(self) -> str:
        with open(self.log) as log:
            return log.read()


class Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Any

    def do_POST(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers["Content-Length"]))
        seen = {"path": url.path, "query": parse_qs(url.query), "headers": self.headers, "body": body, "from": self.client_address}
        self.server.seen.append(seen)
        answer = self.server.answer(seen)
        self.close_connection = answer is None or self.server.hangs_up
        if answer is not None:
            self.wfile.write(answer)

    def log_message(self, *arguments: Any) -> None:
        pass


def http_node(
    test: unittest.TestCase, seen: list[Any], answer: Callable[[Any], bytes | None], hangs_up: bool = False, tls: Any = None
) -> str:
    """Starts a server and returns its URL. If `answer` gives None, the connection breaks."""
    server: Any = ThreadingHTTPServer(("127.0.0.1", 0), Request)
    server.seen, server.answer, server.hangs_up = seen, answer, hangs_up
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    test.addCleanup(server.server_close)
    test.addCleanup(server.shutdown)
    return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"


def response(status: int = 200, **fields: Any) -> bytes:
    body = json.dumps(fields if status != 200 else {"id": None, **fields}).encode()
    return b"HTTP/1.1 %d X\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body)


def problem(status: int, name: str) -> bytes:
    return response(status, type=f"urn:pando:{name}", detail=f"the detail of {name}")
