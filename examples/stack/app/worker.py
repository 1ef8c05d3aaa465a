#!/usr/bin/python3
"""Takes orders from its mailbox and writes them to PostgreSQL."""

import json
import os
import socket

import psycopg2

database = psycopg2.connect(os.environ["DATABASE"])
node = socket.socket(socket.AF_UNIX)
node.connect(os.environ["PANDO_SOCKET"])


def say(**line: object) -> None:
    node.sendall(json.dumps(line).encode() + b"\n")


say(type="ready", starts=True, concurrency=1)
for line in node.makefile("rb"):
    message = json.loads(line)
    if message["type"] == "stop":
        break
    if message["type"] == "error":
        raise SystemExit(message["error"])
    say(type="started", id=message["id"])
    # A message can arrive twice, so its id is the key.
    with database, database.cursor() as cursor:
        cursor.execute("INSERT INTO orders VALUES (%s, %s) ON CONFLICT DO NOTHING", (message["id"], message.get("payload")))
    say(type="done", id=message["id"], reply="saved")
