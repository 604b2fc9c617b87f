"""Merges a task's own options with those of its queue.

An error is retried only if an option asks for retries, or if the task is atomic. The default limit
of attempts is no such request: it serves the tasks of a worker that has crashed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import retried_errors, worker_options
from coordination.django_tasks.core.attempt_rules import (
    ALL_ERRORS,
    ErrorClasses,
    TaskPolicy,
    backoff_cap_ms,
)
from coordination.django_tasks.options import TaskOptions, options_of
from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import Declaration

if TYPE_CHECKING:
    from coordination.django_tasks.framework import Task

_RETRY_FIELDS: Final = ("max_attempts", "backoff_ms", "backoff_max_ms")


def policy_of(task: Task[..., Any]) -> TaskPolicy:
    """Return the policy in force for a task. A worker's flags are unknown here.

    Raises InvalidArgument, or StoreUnavailable if the queue's options are not cached yet.
    """
    backend = task.get_backend()
    if not isinstance(backend, QueueBackend):
        raise InvalidArgument(
            f"Task {task.module_path} has no policy, because TASKS[{task.backend!r}] is not a "
            "QueueBackend. Set its BACKEND to coordination.django_tasks.QueueBackend."
        )
    worker = worker_options(backend, task.queue_name)
    return merge(
        options_of(task),
        backend.queue(task.queue_name).declared,
        retry_on=retried_errors(backend, task.queue_name),
        is_atomic=worker.atomic is not None,
        timeout_ms=worker.timeout_ms,
    )


def merge(
    own: TaskOptions,
    queue: Declaration,
    *,
    retry_on: ErrorClasses | None = None,
    is_atomic: bool = False,
    timeout_ms: int | None = None,
) -> TaskPolicy:
    """Return the policy of a task with `own` options, in a queue with the other options."""
    if own.retry_on is not None:
        retry_on = own.retry_on
    elif retry_on is None and (is_atomic or _asks_for_retries(own, queue)):
        retry_on = ALL_ERRORS
    backoff_ms = queue.backoff_ms
    backoff_max_ms = queue.backoff_max_ms
    if own.backoff_ms is not None:
        backoff_ms = own.backoff_ms
        backoff_max_ms = backoff_cap_ms(own.backoff_ms, queue_cap_ms=queue.backoff_max_ms)
    return TaskPolicy(
        max_attempts=attempt_limit(own, queue),
        backoff_ms=backoff_ms,
        backoff_max_ms=backoff_max_ms,
        has_own_backoff=own.backoff_ms is not None,
        backoff_function=own.backoff_function,
        retry_on=retry_on or (),
        is_default=retry_on is None,
        timeout_ms=own.timeout_ms or timeout_ms,
    )


def attempt_limit(own: TaskOptions, queue: Declaration) -> int | None:
    """Return how many attempts a task has, or None for no limit."""
    if own.max_attempts is not None:
        return own.max_attempts
    if queue.dead_letter is None and queue.max_attempts > 1:
        return None
    return queue.max_attempts


def _asks_for_retries(own: TaskOptions, queue: Declaration) -> bool:
    own_options = (own.max_attempts, own.backoff_ms, own.backoff_function)
    if any(option is not None for option in own_options):
        return True
    return any(queue.saved.is_set.get(field) for field in _RETRY_FIELDS)
