"""The programs of the site. Each exits if the outside dependency or the database is away."""

import json
import os
import socket
import sys
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, NoReturn

import pando
import psycopg2

# `outside.py` listens here.
DEPENDENCY = ("10.0.0.254", 5672)
# Each deploy raises this number.
VERSION = 1


def give_up(why: str) -> NoReturn:
    print(why, file=sys.stderr, flush=True)
    os._exit(1)


def need_dependency() -> None:
    try:
        socket.create_connection(DEPENDENCY, timeout=5).close()
    except OSError as error:
        give_up(f"the outside dependency is away: {error}")


def watch_dependency() -> None:
    while True:
        time.sleep(0.25)
        need_dependency()


def query(statement: str, *values: object) -> Any:
    """Returns the first row. Each query takes a new connection through the service."""
    try:
        with closing(psycopg2.connect(host="127.0.0.1", user="postgres", connect_timeout=15)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(statement, values)
            return cursor.fetchone()
    except psycopg2.Error as error:
        give_up(f"the database is away: {error}")


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        visits, last_order = query("INSERT INTO visits DEFAULT VALUES; SELECT count(*), (SELECT max(sent) FROM orders) FROM visits")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"visits": visits, "last_order": last_order or 0, "version": VERSION}).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


def main(role: str) -> None:
    need_dependency()
    threading.Thread(target=watch_dependency, daemon=True).start()
    if role == "migrate":
        query(f"CREATE TABLE IF NOT EXISTS version_{VERSION} (); SELECT 1")
        return
    query("SELECT 1" if role == "cron" else f"SELECT count(*) FROM version_{VERSION}")
    if role == "web":
        ThreadingTCPServer(("127.0.0.1", int(os.environ["PORT"])), Page).serve_forever()
    elif role == "worker":
        pando.serve(lambda message: query("INSERT INTO orders VALUES (%s) RETURNING sent", message.json))
    else:
        # All machines share this clock with the check, which can thus tell when the job ran.
        pando.send_blocking("/site/worker", time.monotonic())


if __name__ == "__main__":
    main(sys.argv[1])
