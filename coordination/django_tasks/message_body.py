"""Converts between a task call and its JSON message body, which holds all that a worker needs."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import import_string

from coordination import conf
from coordination.connections.django_db import tenants
from coordination.django_tasks import value_encoding
from coordination.django_tasks.framework import InvalidTask, Task, normalize_json
from coordination.django_tasks.options import options_of
from coordination.kernel.json_values import BODY_SETTING, BoundedNormalizer

TaskCall = Mapping[str, Any]

REQUIRED_KEYS = frozenset(
    {"task", "args", "kwargs", "backend", "queue", "priority", "run_after", "enqueued_at"}
)
TENANTS_HEADER = "concord_tenants"
"""The message header with the caller's django-tenants schema for each database alias."""
UNIQUE = "unique"
"""Where the call of a unique task has the digest of its key. A waiting message of 0.7 has True."""
EXPIRES = "expires_ms"
"""Where a call has the time after which its first attempt must not start."""
ON_FAILURE = "on_failure"
"""Where a call has the `route_of` its handler, for processes that lack the task's options."""
GROUP = "group"
"""Where a part of `enqueue_many(then=...)` has its group's database and id."""
ENCODED = "#encoded"
"""The suffix added to a task's dotted path in a message if its arguments needed encoding."""


def serialize_call(
    task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> TaskCall:
    """Return the body of the queue message that asks a worker to run `task` with these arguments.

    Raises the errors of `normalized`.
    """
    return with_options(plain_call(task, args, kwargs), task)


def plain_call(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskCall:
    """Like `serialize_call`, but leave out what `with_options` adds."""
    call = {
        **serialize_arguments(task, args, kwargs),
        **_routing(task),
        "enqueued_at": timezone.now().isoformat(),
    }
    if tenants.aliases():
        call["tenants"] = tenants.schemas()  # for `retry()`, which has only the task's row
    return call


def serialize_arguments(
    task: Task[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    normalizer: BoundedNormalizer | None = None,
) -> dict[str, Any]:
    """Return the items of a call that depend on its arguments."""
    what = "an argument of the task"
    arguments = {
        "args": normalized(args, what, normalizer) if args else [],
        "kwargs": normalized(kwargs, what, normalizer) if kwargs else {},
    }
    if all(value_encoding.is_plain(value) for value in arguments.values() if value):
        return {"task": task.module_path, **arguments}
    encoded = {name: value_encoding.encode(value) for name, value in arguments.items()}
    return {"task": task.module_path + ENCODED, **encoded}


def normalized(value: Any, what: str, normalizer: BoundedNormalizer | None = None) -> Any:
    """Return what Django's `normalize_json` would, but stop at a value that no message can hold.

    Raises InvalidArgument for such a value, and Django's TypeError or ValueError for other types.
    """
    normalizer = normalizer or new_normalizer()
    bytes_max = conf.current().queues.body_bytes_max
    return normalizer.normalize(value, what=what, bytes_max=bytes_max, setting=BODY_SETTING)


def new_normalizer() -> BoundedNormalizer:
    """Return a normalizer for `normalized`, which adds up the sizes of several values."""
    return BoundedNormalizer(normalize_json)


def with_options(call: TaskCall, task: Task[..., Any]) -> TaskCall:
    """Add the options that the sweeper needs to a call, if the task has any."""
    options = options_of(task)
    if options.expires_ms is not None:
        call = {**call, EXPIRES: due_ms(call) + options.expires_ms}
    if options.on_failure is not None:
        call = {**call, ON_FAILURE: route_of(options.on_failure)}
    return call


def route_of(task: Task[..., Any]) -> dict[str, Any]:
    """Return what this project needs to enqueue a task without importing it."""
    return {"node": conf.current().node, "task": task.module_path, **_routing(task)}


def due_ms(call: TaskCall) -> int:
    """Return when a task was first due."""
    times = filter(None, (call["enqueued_at"], call["run_after"]))
    return round(max(datetime.fromisoformat(text).timestamp() for text in times) * 1000)


def _routing(task: Task[..., Any]) -> dict[str, Any]:
    return {
        "backend": task.backend,
        "queue": task.queue_name,
        "priority": task.priority,
        "run_after": task.run_after and task.run_after.isoformat(),
    }


def is_call(body: Any) -> bool:
    """Return whether a message body is a task call. Other code can publish to the same queue."""
    return isinstance(body, dict) and body.keys() >= REQUIRED_KEYS


def is_part(body: Any) -> bool:
    """Return whether a message body is a task call that names a group."""
    group = body.get(GROUP) if isinstance(body, dict) else None
    return isinstance(group, list) and [type(item) for item in group] == [str, str]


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


def loaded_task(path: str) -> Task[..., Any] | None:
    """Return the task that a call's path names, if this process has imported it already."""
    module, _, name = path.removesuffix(ENCODED).rpartition(".")
    found = getattr(sys.modules.get(module), name, None)
    return found if isinstance(found, Task) else None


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
