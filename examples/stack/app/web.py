"""A web app that counts its visits in Redis and reads the number of orders from PostgreSQL."""

import os
from collections.abc import Callable
from contextlib import closing

import psycopg2
import redis

VERSION = 1
counters = redis.from_url(os.environ["REDIS_URL"])


def app(request: dict[str, object], respond: Callable[..., object]) -> list[bytes]:
    # The health check takes the same path as a visit, so a broken version never counts as ready.
    visits = counters.incrby("visits", 0 if request["PATH_INFO"] == "/health" else 1)
    with closing(psycopg2.connect(os.environ["DATABASE"])) as database, database.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM orders")
        (orders,) = cursor.fetchone()
    page = f"version {VERSION}, visits: {visits}, orders: {orders}\n".encode()
    respond("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(page)))])
    return [page]
