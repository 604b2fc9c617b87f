"""Enqueues a follow-up from its stored call, also in a process that cannot import its task."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from django.utils import timezone

from coordination.django_tasks import value_encoding
from coordination.django_tasks.framework import InvalidTask, task_backends
from coordination.django_tasks.message_body import (
    ENCODED,
    TaskCall,
    loaded_task,
    task_of,
    with_options,
)


def enqueue_follow_up(
    id_: str, route: TaskCall, kwargs: Mapping[str, Any], *, within: str, may_import: bool = True
) -> None:
    """Enqueue a task in the open transaction on `within`. `route` is a call without arguments.

    It never joins a unique task. Raises InvalidTask, and the errors of `Queue.publish`.
    """
    publisher = getattr(task_backends[route["backend"]], "publisher", None)
    path = route["task"].removesuffix(ENCODED)
    if publisher is None:
        raise InvalidTask(
            f"Task {path} cannot be enqueued, because TASKS[{route['backend']!r}] is no longer a "
            "QueueBackend. Restore that entry."
        )
    call: TaskCall = {
        **route,
        "task": path if value_encoding.is_plain(kwargs) else path + ENCODED,
        "args": [],
        "kwargs": value_encoding.encode(kwargs),
        "enqueued_at": timezone.now().isoformat(),
    }
    task = None
    if may_import or loaded_task(path) is not None:
        with suppress(InvalidTask):  # its worker may have newer code
            task = task_of(call)
            call = with_options(call, task)
    publisher.enqueue_all({id_: call}, within=within)
    if task is not None:
        publisher.announce(id_, call, task)
