"""Runs Django's tasks on Pando. The manual explains this in docs/task-queues.md.

    TASKS = {"default": {"BACKEND": "pando.django.Backend"}}
"""

import importlib.util

if not (importlib.util.find_spec("django") and importlib.util.find_spec("django.tasks")):
    raise ImportError("pando.django needs Django 6 or later: install it, or use pando.serve, which works with any version")

from ._backend import Backend
from ._results import TaskAborted, TaskCancelled
from ._running import is_cancelled, progress, run_task
from ._task import Task, TaskResult

__all__ = ["Backend", "Task", "TaskAborted", "TaskCancelled", "TaskResult", "is_cancelled", "progress", "run_task"]
