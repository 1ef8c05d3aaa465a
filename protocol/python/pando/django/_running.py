"""Runs one attempt at a task, and sends its signals."""

from __future__ import annotations

import contextlib
import inspect
import os
from typing import Any

from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._content import MAX_PAYLOAD
from .._errors import Error, Reject
from .._json import to_json
from .._log import summary
from .._message import Message, current
from ._backend import Backend
from ._calls import read_call
from ._results import UNSTORABLE, error_from, new_result, one_per_attempt, update

# A retry waits this many seconds for the errors of the earlier attempts. Then it runs without them.
HISTORY_TIMEOUT = 1.0
# During a deploy, an old worker can get a call that only the new version understands. Its retry waits this long for a new worker.
# A delay that the worker requests also keeps it from counting as sick.
UNKNOWN_CALL_DELAY_MS = 60_000


def run_task(message: Message) -> bytes:
    """The handler of a queue. The worker uses it, and a test can give it to `pando.TestCluster`."""
    try:
        result = _running_result(message)
    except (InvalidTask, InvalidTaskBackend):
        message._retry_after_ms = UNKNOWN_CALL_DELAY_MS
        raise
    task, sender = result.task, type(result.task.get_backend())
    args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
    try:
        task_started.send(sender, task_result=result)
        value, reply = _encoded(task.call(*args, **result.kwargs))
    except BaseException as error:
        if isinstance(error, TypeError) and not _accepts(task, args, result.kwargs):
            message._retry_after_ms = UNKNOWN_CALL_DELAY_MS
        if (message.is_last_attempt or isinstance(error, Reject)) and _counts(message):
            result.errors.append(error_from(error))
            update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
            task_finished.send_robust(sender, task_result=result)
        raise
    if _counts(message):
        update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
        # A broken receiver must not repeat a task that has done its work.
        task_finished.send_robust(sender, task_result=result)
    return reply


def progress() -> None:
    """Starts the `handling_timeout` of the calling task again. With another backend, it does nothing."""
    if message := current.get():
        message.progress()


def is_cancelled() -> bool:
    """Whether somebody has cancelled the calling task, which should then return. With another backend, this is always False."""
    message = current.get()
    return message is not None and message.is_cancelled


def _accepts(task: Task, args: list[Any], kwargs: dict[str, Any]) -> bool:
    try:
        # A decorator may pass other arguments on than it gets.
        inspect.signature(task.func, follow_wrapped=False).bind(*args, **kwargs)
    except TypeError:
        return False
    return True


def _counts(message: Message) -> bool:
    """Whether the outcome of this run will become the result."""
    return not message._is_withdrawn and not message._is_in_fork()


def _running_result(message: Message) -> TaskResult:
    queue = message._mailbox_paths[-1].rpartition("/")[2] if message._mailbox_paths else None
    result = new_result(read_call(message.payload, queue, message.key), message.id)
    backend, workers, now = result.task.get_backend(), [], timezone.now()
    update(result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
    if message.attempt > 1 and isinstance(backend, Backend):
        with contextlib.suppress(Error, TaskResultDoesNotExist):
            earlier = backend._read_result(result.id, HISTORY_TIMEOUT)
            update(result, started_at=earlier.started_at or now, errors=earlier.errors)
            workers = earlier.worker_ids[:-1]
        message.progress()
    update(result, worker_ids=one_per_attempt([*workers, os.environ.get("PANDO_PATH", "")], message.attempt))
    return result


def _encoded(returned: object) -> tuple[object, bytes]:
    """Rejects a value that cannot be stored, because a retry would only repeat the work."""
    try:
        value = normalize_json(returned)
        reply = to_json(value).encode()
        if len(reply) > MAX_PAYLOAD:
            raise ValueError(f"it has {len(reply)} bytes, and at most {MAX_PAYLOAD} are allowed")
    except (TypeError, ValueError, RecursionError) as error:
        raise Reject(f"{UNSTORABLE} ({summary(error)})") from error
    return value, reply
