"""arq, without results or a log line for each job, and with frequent polls."""

import asyncio
import sys

from arq import create_pool
from arq.connections import RedisSettings
from arq.worker import Worker
from measuring import AT_ONCE, PAYLOAD, REDIS_PORT, handle, in_tasks, measure_peer

REDIS = RedisSettings(host="127.0.0.1", port=REDIS_PORT)


async def work(context: dict, payload: str) -> None:
    handle()


if sys.argv[1:] == ["work"]:
    Worker([work], redis_settings=REDIS, max_jobs=AT_ONCE, poll_delay=0.01, keep_result=0, log_results=False).run()
else:
    loop = asyncio.new_event_loop()
    pool = loop.run_until_complete(create_pool(REDIS))
    measure_peer([__file__, "work"], lambda count: loop.run_until_complete(in_tasks(lambda: pool.enqueue_job("work", PAYLOAD), count)))
