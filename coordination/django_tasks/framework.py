"""Imports Django's tasks framework: `django.tasks`, or its backport `django_tasks` on Django 5.2.

No other module needs to know which one is installed. If both are, Django's own is used.
"""

import logging
from contextlib import nullcontext
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING
from weakref import ref

from django.dispatch import Signal

from coordination.optional_packages import DJANGO_TASKS
from coordination.runtime.attempt_context import keep_clients

if TYPE_CHECKING:
    from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, task, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import (
        DEFAULT_TASK_QUEUE_NAME,
        TASK_MAX_PRIORITY,
        TASK_MIN_PRIORITY,
        TaskError,
    )
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.tasks.signals import task_enqueued, task_finished, task_started
    from django.utils.json import normalize_json
else:
    _is_builtin = find_spec("django.tasks") is not None
    _package = "django.tasks" if _is_builtin else "django_tasks"
    with nullcontext() if _is_builtin else DJANGO_TASKS.needed_by("On Django 5.2, QueueBackend"):
        _tasks = import_module(_package)
        _base = import_module(f"{_package}.base")
        _exceptions = import_module(f"{_package}.exceptions")
        _signals = import_module(f"{_package}.signals")

        BaseTaskBackend = import_module(f"{_package}.backends.base").BaseTaskBackend
        DEFAULT_TASK_QUEUE_NAME = _base.DEFAULT_TASK_QUEUE_NAME
        TASK_MAX_PRIORITY, TASK_MIN_PRIORITY = _base.TASK_MAX_PRIORITY, _base.TASK_MIN_PRIORITY
        Task, TaskContext = _base.Task, _base.TaskContext
        TaskError, TaskResult = _base.TaskError, _base.TaskResult
        TaskResultStatus = _base.TaskResultStatus
        _ = TaskResultStatus.SUCCESSFUL  # the backport called it SUCCEEDED before version 0.12
        TaskResultDoesNotExist = _exceptions.TaskResultDoesNotExist
        # The backport called it InvalidTaskError up to version 0.12.
        InvalidTask = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError
        task, task_backends = _tasks.task, _tasks.task_backends
        task_enqueued, task_finished = _signals.task_enqueued, _signals.task_finished
        task_started = _signals.task_started
        _json = import_module("django.utils.json" if _is_builtin else "django_tasks.utils")
        normalize_json = _json.normalize_json

__all__ = [
    "DEFAULT_TASK_QUEUE_NAME",
    "TASK_MAX_PRIORITY",
    "TASK_MIN_PRIORITY",
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "has_own_receivers",
    "is_heard",
    "is_logged",
    "normalize_json",
    "task",
    "task_backends",
    "task_enqueued",
    "task_finished",
    "task_started",
]

keep_clients(task_backends)
_framework_logger = logging.getLogger(Task.__module__.rpartition(".")[0])


def is_heard(signal: Signal) -> bool:
    """Return whether sending the signal for a task that has not failed would have any effect."""
    return is_logged(signal) or has_own_receivers(signal)


def is_logged(signal: Signal) -> bool:
    """Return whether the framework logs the signal for a task that has not failed."""
    level = logging.DEBUG if signal is task_enqueued else logging.INFO
    return _framework_logger.isEnabledFor(level)


def has_own_receivers(signal: Signal) -> bool:
    """Return whether a signal of the framework has receivers besides the framework's logging."""
    receivers = (each() if isinstance(each, ref) else each for _, each, *_ in signal.receivers)
    modules = (str(getattr(each, "__module__", "")) for each in receivers if each is not None)
    return not all(each.startswith(("django.tasks.", "django_tasks.")) for each in modules)
