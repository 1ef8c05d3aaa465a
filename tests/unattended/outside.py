"""What the cluster needs from others: a dependency of the site and a webhook."""

import json
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, BaseServer, TCPServer, ThreadingTCPServer
from typing import Any

from harness.network import ADDRESS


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
