"""A call of a task as JSON: the body of its message, which needs nothing else to be performed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import import_string

from coordination.django_tasks import values
from coordination.django_tasks.framework import InvalidTask, Task, normalize_json

Call = Mapping[str, Any]

PARTS = frozenset(
    {"task", "args", "kwargs", "backend", "queue", "priority", "run_after", "enqueued_at"}
)
TENANTS_HEADER = "concord_tenants"
"""Header of a task's message: the django-tenants schema of its caller, by database alias."""
ENCODED = "#encoded"
"""Suffix of the task's path when its arguments are encoded. A worker of a version that cannot
decode them finds no such task, and leaves the message for a newer worker."""


def written(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    """The call. Raises TypeError or ValueError for arguments that are no JSON, by Django's rule."""
    given = normalize_json(list(args)), normalize_json(dict(kwargs))
    return {
        "task": task.module_path + ("" if all(map(values.is_plain, given)) else ENCODED),
        "args": values.encode(given[0]),
        "kwargs": values.encode(given[1]),
        "backend": task.backend,
        "queue": task.queue_name,
        "priority": task.priority,
        "run_after": task.run_after and task.run_after.isoformat(),
        "enqueued_at": timezone.now().isoformat(),
    }


def is_call(body: Any) -> bool:
    """Whether a message is one of ours: anybody may publish to a queue."""
    return isinstance(body, dict) and body.keys() >= PARTS


def task_of(call: Call) -> Task[..., Any]:
    """Its task, as it was when it was enqueued. Raises InvalidTask when there is none here."""
    task = found(str(call["task"]).removesuffix(ENCODED))
    try:
        return task.using(
            priority=call["priority"],
            queue_name=call["queue"],
            run_after=call["run_after"] and datetime.fromisoformat(call["run_after"]),
            backend=call["backend"],
        )
    except (ImproperlyConfigured, TypeError, ValueError) as error:
        # TASKS has another backend, or the message is not from `written`.
        raise InvalidTask(f"Task {call['task']!r} is not what was enqueued: {error}") from error


def found(path: str) -> Task[..., Any]:
    """The task with this dotted path. Raises InvalidTask for all else that a message may name."""
    try:
        named = import_string(path)
    except Exception as error:
        # Whatever its module raises, the task cannot be had.
        raise InvalidTask(f"There is no task {path!r} here: {error}") from error
    if not isinstance(named, Task):
        raise InvalidTask(f"{path!r} is a {type(named).__name__} and no task.")
    return named
