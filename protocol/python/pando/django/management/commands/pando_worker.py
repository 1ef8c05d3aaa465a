"""The worker of one queue."""

from __future__ import annotations

import contextlib
import contextvars
import faulthandler
from argparse import ArgumentParser
from typing import Any

from django import db
from django.core.cache import close_caches
from django.core.management.base import BaseCommand, CommandError

from .... import Error, Message, serve
from ..._running import run_task


class Command(BaseCommand):
    help = "Runs the tasks of one queue. Start it as a child of Pando that has a mailbox, and the name of the queue as its id."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--concurrency", type=int, default=1, help="How many tasks run at once, each in a thread. The default is 1.")

    def handle(self, *args: Any, concurrency: int, **options: Any) -> None:
        if concurrency < 1:
            raise CommandError(f"--concurrency must be at least 1, not {concurrency}")
        if not faulthandler.is_enabled():
            faulthandler.enable(file=2, all_threads=False)  # The log then shows the line of a crash.
        try:
            # Django keeps its cache clients in the context, and the threads must not share those that the checks have made.
            contextvars.Context().run(serve, _run_like_a_request, concurrency=concurrency)
        except Error as error:
            raise CommandError(str(error)) from error


def _run_like_a_request(message: Message) -> bytes:
    db.reset_queries()
    db.close_old_connections()
    # Without CONN_HEALTH_CHECKS, Django notices a broken connection only after it has failed a task.
    for connection in db.connections.all(initialized_only=True):
        if connection.connection is not None and not connection.is_usable():
            connection.close()
    try:
        return run_task(message)
    finally:
        if not message._is_in_fork():
            # An error at this point must not repeat a task that has done its work.
            with contextlib.suppress(Exception):
                db.close_old_connections()
                close_caches()
