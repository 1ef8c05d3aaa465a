"""Dramatiq, with one worker process."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from measuring import AT_ONCE, PAYLOAD, REDIS_PORT, THREADS, handle, in_threads, measure_peer

dramatiq.set_broker(RedisBroker(host="127.0.0.1", port=REDIS_PORT))


@dramatiq.actor
def work(payload: str) -> None:
    handle()


if __name__ == "__main__":
    os.environ["dramatiq_queue_prefetch"] = str(AT_ONCE)
    worker = ["-m", "dramatiq", "with_dramatiq", "--processes", "1", "--threads", str(THREADS)]
    measure_peer(worker, lambda count: in_threads(lambda: work.send(PAYLOAD), count))
