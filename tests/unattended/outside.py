"""What the cluster needs from others: a dependency of the site, a name server and a webhook."""

import json
import socket
import struct
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, BaseServer, TCPServer, ThreadingTCPServer
from typing import Any

ADDRESS = "10.0.0.254"


def serve(server: BaseServer) -> None:
    threading.Thread(target=server.serve_forever, daemon=True).start()


class Dependency(TCPServer):
    """Stands for a broker. It accepts connections until it is closed."""

    allow_reuse_address = True
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__((ADDRESS, 5672), BaseRequestHandler)
        serve(self)

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class NameServer:
    """Knows the IPv4 address of each machine by the first label of its name."""

    def __init__(self, addresses: dict[str, str]) -> None:
        self.addresses = addresses
        self.is_silent = False
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((ADDRESS, 53))
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        while True:
            request, client = self.socket.recvfrom(512)
            if not self.is_silent:
                self.socket.sendto(self.answer(request), client)

    def answer(self, request: bytes) -> bytes:
        # The header has 12 bytes. The question is a name that ends with a zero, then a type and a class.
        question = request[12 : request.index(0, 12) + 5]
        address = self.addresses.get(question[1 : 1 + question[0]].decode())
        records = []
        if address and question.endswith(struct.pack("!HH", 1, 1)):
            records.append(struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address))
        return request[:2] + struct.pack("!5H", 0x8180, 1, len(records), 0, 0) + question + b"".join(records)


@dataclass
class Call:
    at: float
    id: str
    state: str
    text: str


class Webhook(ThreadingTCPServer):
    """Takes each POST as a call, and each GET as a ping."""

    daemon_threads = True
    url = f"http://{ADDRESS}:9000/"

    def __init__(self) -> None:
        super().__init__((ADDRESS, 9000), WebhookHandler)
        self.calls: list[Call] = []
        self.last_ping = 0.0
        serve(self)

    def open_problems(self) -> set[str]:
        last_calls = {call.id: call for call in self.calls}
        return {call.id for call in last_calls.values() if call.state == "open"}


class WebhookHandler(BaseHTTPRequestHandler):
    server: Webhook

    def do_GET(self) -> None:
        self.server.last_ping = time.monotonic()
        self.send_response(204)
        self.end_headers()

    def do_POST(self) -> None:
        notice = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.calls.append(Call(time.monotonic(), notice["id"], notice["state"], notice["text"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass
