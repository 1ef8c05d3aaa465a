"""A web app that counts the notes in its database."""

import os
from collections.abc import Callable
from contextlib import closing

import psycopg2  # type: ignore[import-untyped]

VERSION = 1
DATABASE = "postgres://127.0.0.1:21432/postgres"


def app(request: dict[str, object], respond: Callable[..., object]) -> list[bytes]:
    # The liveness check must not need the database, because a restart of this server would not repair that.
    if request["PATH_INFO"] == "/up":
        respond("204 No Content", [])
        return []
    database = psycopg2.connect(DATABASE, user=os.environ["APP_USER"], password=os.environ["APP_PASSWORD"])
    with closing(database), database.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM notes")
        (notes,) = cursor.fetchone()
    page = f"version {VERSION}, notes: {notes}\n".encode()
    respond("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(page)))])
    return [page]
