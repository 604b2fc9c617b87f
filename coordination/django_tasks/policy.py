"""Merges a task's own options with those of its queue."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.backend_options import retried_errors, worker_options
from coordination.django_tasks.core.attempt_rules import ErrorClasses, TaskPolicy, backoff_cap_ms
from coordination.django_tasks.options import TaskOptions, options_of
from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import Declaration

if TYPE_CHECKING:
    from coordination.django_tasks.framework import Task


def policy_of(task: Task[..., Any]) -> TaskPolicy:
    """Return the policy in force for a task. A worker's `--timeout` is unknown here.

    Raises InvalidArgument, or StoreUnavailable if the queue's options are not cached yet.
    """
    backend = task.get_backend()
    if not isinstance(backend, QueueBackend):
        raise InvalidArgument(
            f"Task {task.module_path} has no policy, because TASKS[{task.backend!r}] is not a "
            "QueueBackend. Set its BACKEND to coordination.django_tasks.QueueBackend."
        )
    return merge(
        options_of(task),
        backend.queue(task.queue_name).declared,
        retry_on=retried_errors(backend, task.queue_name),
        timeout_ms=worker_options(backend, task.queue_name).timeout_ms,
    )


def merge(
    own: TaskOptions,
    queue: Declaration,
    *,
    retry_on: ErrorClasses | None = None,
    timeout_ms: int | None = None,
) -> TaskPolicy:
    """Return the policy of a task with `own` options, in a queue with the other options."""
    queue_limit = None if queue.dead_letter is None else queue.max_attempts
    backoff_ms = queue.backoff_ms
    backoff_max_ms = queue.backoff_max_ms
    if own.backoff_ms is not None:
        backoff_ms = own.backoff_ms
        backoff_max_ms = backoff_cap_ms(own.backoff_ms, queue_cap_ms=queue.backoff_max_ms)
    return TaskPolicy(
        max_attempts=own.max_attempts or queue_limit,
        backoff_ms=backoff_ms,
        backoff_max_ms=backoff_max_ms,
        has_own_backoff=own.backoff_ms is not None,
        backoff_function=own.backoff_function,
        retry_on=retry_on if own.retry_on is None else own.retry_on,
        timeout_ms=own.timeout_ms or timeout_ms,
    )
