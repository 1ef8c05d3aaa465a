"""Pando's library. The worker and the sender are children, and the sender writes its two rates to the file `rates`."""

import asyncio
import os

from measuring import AT_ONCE, MESSAGES, PAYLOAD, WARM_UP, handle, in_tasks, rate, write

import pando


async def work(message: pando.Message) -> None:
    handle()


def send(count: int) -> None:
    asyncio.run(in_tasks(lambda: pando.send("/bench/work", PAYLOAD), count))


def send_batches(count: int) -> None:
    pando.send_many_blocking("/bench/work", [PAYLOAD] * count)


if "PANDO_SOCKET" in os.environ:
    pando.serve(work, concurrency=AT_ONCE)
else:
    rate(send, WARM_UP)
    write("rates", rate(send, MESSAGES), rate(send_batches, MESSAGES))
