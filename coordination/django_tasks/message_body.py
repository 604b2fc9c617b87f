"""Converts between a task call and its JSON message body, which holds all that a worker needs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import import_string

from coordination.connections.django_db import tenants
from coordination.django_tasks import value_encoding
from coordination.django_tasks.framework import InvalidTask, Task, normalize_json

TaskCall = Mapping[str, Any]

REQUIRED_KEYS = frozenset(
    {"task", "args", "kwargs", "backend", "queue", "priority", "run_after", "enqueued_at"}
)
TENANTS_HEADER = "concord_tenants"
"""The message header with the caller's django-tenants schema for each database alias."""
UNIQUE = "unique"
"""Where the call of a unique task has the digest of its key. Concord 0.7 wrote True."""
ENCODED = "#encoded"
"""The suffix added to a task's dotted path in a message if its arguments needed encoding.

A worker on an older Concord version cannot decode such arguments. The suffix makes that worker fail
to import the task, so the message is retried until a newer worker receives it.
"""


def serialize_call(
    task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> TaskCall:
    """Return the body of the queue message that asks a worker to run `task` with these arguments.

    Raises TypeError or ValueError if Django cannot serialize an argument.
    """
    path = task.module_path
    arguments = {
        "args": normalize_json(list(args)) if args else [],
        "kwargs": normalize_json(dict(kwargs)) if kwargs else {},
    }
    if not all(map(value_encoding.is_plain, arguments.values())):
        path += ENCODED
        arguments = {name: value_encoding.encode(value) for name, value in arguments.items()}
    call = {
        "task": path,
        **arguments,
        "backend": task.backend,
        "queue": task.queue_name,
        "priority": task.priority,
        "run_after": task.run_after and task.run_after.isoformat(),
        "enqueued_at": timezone.now().isoformat(),
    }
    if tenants.aliases():
        call["tenants"] = tenants.schemas()  # for `retry()`, which has only the task's row
    return call


def is_call(body: Any) -> bool:
    """Return whether a message body is a task call. Other code can publish to the same queue."""
    return isinstance(body, dict) and body.keys() >= REQUIRED_KEYS


def task_of(call: TaskCall) -> Task[..., Any]:
    """Return the task that a message names, with the options it was enqueued with.

    Raises InvalidTask if the task cannot be imported, or if the options are invalid under this
    process's `TASKS` setting.
    """
    task = import_task(str(call["task"]).removesuffix(ENCODED))
    options = (call["priority"], call["queue"], call["run_after"], call["backend"])
    if options == (task.priority, task.queue_name, None, task.backend):
        return task  # `using` would copy and validate it again
    try:
        return task.using(
            priority=call["priority"],
            queue_name=call["queue"],
            run_after=call["run_after"] and datetime.fromisoformat(call["run_after"]),
            backend=call["backend"],
        )
    except (ImproperlyConfigured, TypeError, ValueError) as error:
        # TASKS names a different backend here, or `serialize_call` did not write this message.
        raise InvalidTask(
            f"Task {call['task']!r} cannot be run with the options it was enqueued with: {error}"
        ) from error


def import_task(path: str) -> Task[..., Any]:
    """Import the task with this dotted path. Raises InvalidTask if the path names anything else."""
    try:
        imported = import_string(path)
    except Exception as error:
        # Importing a module can raise anything.
        raise InvalidTask(f"Task {path!r} cannot be imported: {error}") from error
    if not isinstance(imported, Task):
        raise InvalidTask(f"{path!r} is a {type(imported).__name__}, not a task.")
    return imported
