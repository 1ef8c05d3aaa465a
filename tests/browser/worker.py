"""A worker that rejects a message in its first life if the payload has the key "error"."""

import json
import os
import socket

node = socket.socket(socket.AF_UNIX)
node.connect(os.environ["PANDO_SOCKET"])


def say(**line):
    node.sendall(json.dumps(line).encode() + b"\n")


say(type="ready", starts=True, prefetch=500, concurrency=500)
for line in node.makefile("rb"):
    message = json.loads(line)
    if "payload" not in message:
        break
    say(type="started", id=message["id"])
    payload = json.loads(message["payload"])
    error = payload.get("error")
    if error and message["life"] == 1:
        say(type="failed", id=message["id"], error=error, retry=payload.get("retry", False))
    else:
        say(type="done", id=message["id"])
