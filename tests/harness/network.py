"""The network between the machines, and its name server."""

import socket
import struct
import threading
from pathlib import Path

from manual.terminal import Terminal

# The script itself has this address, and so do all servers that stand for the outside world.
ADDRESS = "10.0.0.254"


def build_network(terminal: Terminal) -> None:
    """Needs a private network and private mounts. The empty /run holds the namespaces, and hides a local cache of names."""
    resolver = Path("/etc/resolv.conf").resolve()
    terminal.run("mount -n -t tmpfs tmpfs /run && mount -n -t tmpfs tmpfs /dev/shm")
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    (terminal.home / "resolv.conf").write_text(f"nameserver {ADDRESS}\n")
    terminal.run("mount --bind resolv.conf /etc/resolv.conf")
    terminal.run("ip link set lo up && ip link add switch address 02:00:00:00:00:fe up type bridge")
    terminal.run(f"ip address add {ADDRESS}/24 dev switch")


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
