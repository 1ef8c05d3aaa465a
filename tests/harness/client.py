"""An HTTP client that checks certificates and never repeats a request."""

import base64
import http.client
import os
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from manual.terminal import Failure

from harness.checks import NotYet

# The seconds of silence after which a request has failed.
TIMEOUT = 30


@dataclass
class Answer:
    status: int
    location: str | None
    text: str


@dataclass
class Client:
    """Sends the requests for all host names to one node."""

    node: str
    root: Path | None = None
    timeout: float = TIMEOUT

    def request(self, url: str, body: bytes | None = None, headers: dict[str, str] | None = None, method: str = "") -> Answer:
        """Without a method, this sends a GET, or a POST if there is a body."""
        scheme, _, host, path = url.split("/", 3)
        with self.connect(host, is_secure=scheme == "https:") as stream, closing(http.client.HTTPConnection(host)) as connection:
            connection.sock = stream
            connection.request(method or ("GET" if body is None else "POST"), f"/{path}", body, headers or {})
            response = connection.getresponse()
            return Answer(response.status, response.getheader("Location"), response.read().decode())

    def read(self, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> str:
        """Returns the text of an answer with the status 200."""
        answer = self.request(url, body, headers)
        if answer.status != 200:
            raise NotYet(f"{url} gets the status {answer.status}: {answer.text:.200}")
        return answer.text

    def certificate(self, host: str) -> bytes | None:
        with self.connect(host, is_secure=True) as stream:
            assert isinstance(stream, ssl.SSLSocket)
            return stream.getpeercert(binary_form=True)

    @contextmanager
    def websocket(self, host: str, path: str) -> Iterator["WebSocket"]:
        with self.connect(host, is_secure=True) as stream:
            yield WebSocket(stream, host, path)

    @contextmanager
    def connect(self, host: str, is_secure: bool) -> Iterator[socket.socket]:
        name, _, port = host.partition(":")
        try:
            with socket.create_connection((self.node, int(port or (443 if is_secure else 80))), self.timeout) as plain:
                if is_secure:
                    with ssl.create_default_context(cafile=self.root).wrap_socket(plain, server_hostname=name) as secure:
                        yield secure
                else:
                    yield plain
        except (OSError, http.client.HTTPException) as error:
            raise NotYet(f"{host} gives no answer through {self.node}: {error!r}") from error


def fetch(method: str, url: str, headers: dict[str, str] | None = None, body: bytes | None = None) -> str:
    """Asks the address in the URL itself, with little patience. Only a status that a fault can explain counts as `NotYet`."""
    answer = Client(urlsplit(url).hostname or "", timeout=5).request(url, body, headers, method)
    if answer.status >= 300:
        kind = NotYet if answer.status in (409, 429, 503, 504) else Failure
        raise kind(f"{method} {url} gets the status {answer.status}: {answer.text}")
    return answer.text


class WebSocket:
    """Knows only texts below 126 bytes, whose length fits into the second byte of a frame."""

    def __init__(self, stream: socket.socket, host: str, path: str) -> None:
        self.stream = stream
        self.input = stream.makefile("rb")
        key = base64.b64encode(os.urandom(16)).decode()
        headers = f"Host: {host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}"
        stream.sendall(f"GET {path} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
        status = self.input.readline()
        if not status.startswith(b"HTTP/1.1 101"):
            raise Failure(f"the WebSocket of {host} gets the answer {status!r}")
        http.client.parse_headers(self.input)

    def check_echo(self, text: str) -> None:
        message = text.encode()
        # A client must mask its frames. A mask of zeros leaves the text as it is.
        self.stream.sendall(bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message)
        frame = self.input.read(2 + len(message))
        if frame != bytes([0x81, len(message)]) + message:
            raise Failure(f"the WebSocket answers {text!r} with {frame!r}")
