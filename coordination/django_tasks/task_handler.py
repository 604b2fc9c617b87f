"""Runs the Django task (`django.tasks`) that a queue message describes, and records its result."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.connections.django_db import tenants
from coordination.django_tasks import results, value_encoding
from coordination.django_tasks.database_retry import DATABASE_OUTAGES
from coordination.django_tasks.framework import (
    InvalidTask,
    Task,
    TaskContext,
    TaskResult,
    normalize_json,
    task_finished,
    task_started,
)
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import TENANTS_HEADER, is_call, task_of
from coordination.django_tasks.ownership import foreign_sender
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.json_values import json_value
from coordination.queues.api import Delivery
from coordination.queues.client.handler_call import call_handler
from coordination.queues.client.message_iterator import release
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.security import encryption

logger = logging.getLogger(__name__)

UNKNOWN_TASK_DELAY_S: Final = 60
"""The seconds, multiplied by the attempt number, before retrying a task that cannot be imported.

The task's code may be missing only because a deployment is in progress.
"""
FOREIGN_TASK_DELAY_S: Final = 10
"""The same for a task of another project, whose own worker may receive the next attempt."""


class TaskHandler:
    """Runs the task in each delivered message. All threads of a worker share one instance."""

    def __init__(self, maintainer: ResultMaintainer, accepted_nodes: Sequence[str] = ()) -> None:
        """Create a handler that uses `maintainer` to send the heartbeats of running tasks."""
        self._maintainer, self._using = maintainer, maintainer.using
        self._accepted = accepted_nodes

    def __call__(self, delivery: Delivery) -> None:
        """Run the task in a delivered message.

        The consumer acks the message if this returns and nacks it if this raises, unless this
        method has already rejected, nacked or released the message.
        """
        call = delivery.body
        if not is_call(call):
            delivery.reject(
                error="the message is not a task: it was not published by QueueBackend.enqueue()"
            )
            return
        last = is_last_attempt(delivery.queue.declared, delivery.attempts)
        try:
            if sender := foreign_sender(delivery, using=self._using, accepted=self._accepted):
                _hand_back(delivery, sender)
                return
            row = results.start_attempt(
                delivery.id, call, receipt=delivery.receipt, is_last=last, using=self._using
            )
        except DATABASE_OUTAGES:
            # The task has not started, so do not count an attempt: an outage must not dead-letter
            # every task.
            release(delivery.queue, deque([delivery]))
            delivery.settled = True
            return
        if row is None:
            logger.info("%r already succeeded but its ack was lost; skipping it", delivery)
            return
        with self._maintainer.track(row):
            self._run_task(delivery, row)

    def _run_task(self, delivery: Delivery, row: TaskRow) -> None:
        try:
            task = task_of(row.call)
        except InvalidTask as error:
            # The enqueuing process may run newer code than this worker, so allow a retry.
            logger.warning("%r: %s", delivery, error)
            self._fail(row, error, is_final=row.is_last, task=None)
            delivery.nack(delay=UNKNOWN_TASK_DELAY_S * delivery.attempts, error=error)
            return
        result = results.to_task_result(row, task)
        try:
            task_started.send(sender=type(task.get_backend()), task_result=result)
            call = partial(_call_task, task, result, delivery.headers.get(TENANTS_HEADER))
            returned = call_handler(call, what=f"task {task.module_path}")
        except BaseException as error:
            self._fail(row, error, is_final=row.is_last, task=task)
            raise
        try:
            value = _storable_return_value(returned, task)
        except (TypeError, ValueError) as error:
            # The task has done its work, so a retry would not help.
            is_dead_lettered = delivery.queue.declared.dead_letter is not None
            self._fail(row, error, is_final=is_dead_lettered, task=task)
            delivery.reject(error=error)
            return
        if results.succeed(row, value, using=self._using):
            _send_finished(row, task)

    def _fail(
        self, row: TaskRow, error: BaseException, *, is_final: bool, task: Task[..., Any] | None
    ) -> None:
        """Record a failed attempt. A database outage is only logged, so that it does not hide
        `error`.
        """
        try:
            recorded = results.fail(row, error, is_final=is_final, using=self._using)
        except DATABASE_OUTAGES as outage:
            logger.warning("Could not record the failure of task %s: %s", row.pk, outage)
            return
        if not recorded or not is_final or task is None:
            return
        if (logged := encryption.for_logging(error)) is error:
            _send_finished(row, task)
            return
        try:
            raise logged
        except RuntimeError:  # Django's receiver logs the exception that is being handled
            _send_finished(row, task)


def _hand_back(delivery: Delivery, sender: str) -> None:
    """Leave a task to its own project. If that never receives it, it becomes a dead letter."""
    error = (
        f"node {conf.current().node!r} did not run this task, because another project enqueued it: "
        f"{sender}. Give each project its own store or PREFIX, or list the sender in the option "
        "ACCEPT_FROM in TASKS."
    )
    logger.error("%r: %s", delivery, error)
    delivery.nack(delay=FOREIGN_TASK_DELAY_S * delivery.attempts, error=error)


def _call_task(
    task: Task[..., Any], result: TaskResult[..., Any], schemas: dict[str, str] | None
) -> Any:
    context = [TaskContext(task_result=result)] if task.takes_context else []
    with tenants.activated(tenants.resolve(schemas) if schemas else tenants.current()):
        return task.call(*context, *result.args, **result.kwargs)


def _storable_return_value(returned: Any, task: Task[..., Any]) -> Any:
    """Return the task's return value in storable form. Raises TypeError or ValueError."""
    value = normalize_json(returned)
    limit = conf.current().queues.body_bytes_max
    encoded = value_encoding.encode(value)
    json_value(encoded, what=f"the return value of task {task.module_path}", bytes_max=limit)
    # Older Concord releases cannot decode encoded values, so encode only if the JSON column needs
    # it.
    return value if value_encoding.is_plain(value, large_integers=True) else encoded


def _send_finished(row: TaskRow, task: Task[..., Any]) -> None:
    task_finished.send(
        sender=type(task.get_backend()), task_result=results.to_task_result(row, task)
    )
