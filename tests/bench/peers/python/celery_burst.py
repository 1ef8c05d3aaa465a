"""Celery with `--autoscale=8,0` and its other defaults. Prints the seconds that a burst of long tasks takes."""

import os
import subprocess
import sys
import time
from pathlib import Path

from celery import Celery

DONE = Path(os.environ["BENCH_FOLDER"]) / "done"
TASKS = int(os.environ["BENCH_MESSAGES"])

app = Celery(broker=f"redis://127.0.0.1:{os.environ['BENCH_REDIS']}")
app.conf.update(task_acks_late=True, task_ignore_result=True)


@app.task(name="work")
def work() -> None:
    time.sleep(2)
    with DONE.open("a") as done:
        done.write(".")


def measure() -> float:
    while not app.control.ping(timeout=0.5):
        pass
    begun = time.monotonic()
    for _ in range(TASKS):
        work.delay()
    while DONE.stat().st_size < TASKS:
        time.sleep(0.004)
    return time.monotonic() - begun


if __name__ == "__main__":
    DONE.touch()
    command = [sys.executable, "-m", "celery", "--app", "celery_burst", "--quiet", "worker", "--autoscale=8,0"]
    with subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.DEVNULL) as worker:
        try:
            print(measure())
        finally:
            worker.terminate()
