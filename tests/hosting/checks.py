"""What an ordinary application needs from its proxy. Both `blog/` and `mirror.py` have the pages for these checks."""

import hashlib
import json
import os

from harness.checks import expect
from harness.client import Client

UPLOAD_BYTES = 20_000_000
FORGED = "203.0.113.66"
FORGED_HEADERS = {
    "X-Forwarded-For": FORGED,
    "X-Real-IP": FORGED,
    "Forwarded": f"for={FORGED}",
    "X-Forwarded-Host": "forged.test",
    "X-Forwarded-Proto": "http",
    "X-Forwarded-Port": "1",
    "X-Forwarded-Prefix": "/forged",
    "X_Forwarded_For": FORGED,
    "X_Real_IP": FORGED,
}


def check_proxy(client: Client, host: str, own_address: str) -> None:
    check_redirect(client, host)
    with client.websocket(host, "/echo") as websocket:
        websocket.check_echo("hello")
        websocket.check_echo("hello again")
    upload = os.urandom(UPLOAD_BYTES)
    expect("the checksum of the upload", client.read(f"https://{host}/upload", upload), hashlib.sha256(upload).hexdigest())
    wanted = {
        "X-Forwarded-For": own_address,
        "X-Real-IP": own_address,
        "Forwarded": None,
        "X-Forwarded-Host": host,
        "X-Forwarded-Proto": "https",
        "X-Forwarded-Port": None,
        "X-Forwarded-Prefix": None,
        "X_Forwarded_For": None,
        "X_Real_IP": None,
        "Host": host,
    }
    for sent in ({}, FORGED_HEADERS):
        seen = json.loads(client.read(f"https://{host}/headers", headers=sent))
        found = {name: seen.get(name.lower()) for name in wanted}
        expect(f"what the application sees of a request with the headers {sent}", found, wanted)


def check_redirect(client: Client, host: str) -> None:
    answer = client.request(f"http://{host}/a%20page?with=query")
    expect("the answer on port 80", (answer.status, answer.location), (308, f"https://{host}/a%20page?with=query"))
