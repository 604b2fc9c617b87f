"""Performing one task: the handler of a queue's messages."""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.connections import tenants
from coordination.django_tasks import results, values
from coordination.django_tasks.calls import TENANTS_HEADER, is_call, task_of
from coordination.django_tasks.framework import (
    InvalidTask,
    Task,
    TaskContext,
    TaskResult,
    normalize_json,
    task_finished,
    task_started,
)
from coordination.django_tasks.keeping import ResultKeeper
from coordination.django_tasks.persisting import AWAY
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.arguments import json_value
from coordination.queues.calling import called
from coordination.queues.consuming import release
from coordination.queues.delivery import Delivery
from coordination.queues.machine import is_last

logger = logging.getLogger(__name__)

UNKNOWN_PAUSE_S: Final = 60
"""After its n-th attempt a task that is not known here waits n times as long: for a deployment."""


class Performer:
    """Performs what it is given; one for all threads of a process."""

    def __init__(self, keeper: ResultKeeper) -> None:
        """`keeper` tells that the process is still at it."""
        self._keeper, self._using = keeper, keeper.using

    def __call__(self, delivery: Delivery) -> None:
        """Perform it, and settle it where not by returning or raising: see `Queue.run`."""
        call = delivery.body
        if not is_call(call):
            delivery.reject(error="this message is no task, and was published by other means")
            return
        last = is_last(delivery.queue.declared, delivery.attempts)
        try:
            row = results.begin(
                delivery.id, call, receipt=delivery.receipt, is_last=last, using=self._using
            )
        except AWAY:
            # Nobody has begun it: an outage must not make dead letters of all tasks.
            release(delivery.queue, deque([delivery]))
            delivery.settled = True
            return
        if row is None:
            logger.info("%r was done before: its ack was lost", delivery)
            return
        with self._keeper.telling_of(row):
            self._perform(delivery, row)

    def _perform(self, delivery: Delivery, row: TaskRow) -> None:
        try:
            task = task_of(row.call)
        except InvalidTask as error:
            # Who enqueued it may have been deployed before this worker.
            logger.warning("%r: %s", delivery, error)
            self._fail(row, error, for_good=row.is_last, task=None)
            delivery.nack(delay=UNKNOWN_PAUSE_S * delivery.attempts, error=error)
            return
        result = results.told(row, task)
        try:
            task_started.send(sender=type(task.get_backend()), task_result=result)
            call = partial(_call, task, result, delivery.headers.get(TENANTS_HEADER))
            returned = called(call, what=f"task {task.module_path}")
        except BaseException as error:
            self._fail(row, error, for_good=row.is_last, task=task)
            raise
        try:
            value = _checked(returned, task)
        except (TypeError, ValueError) as error:
            # Its work is done: to do it again would make nothing better.
            dies = delivery.queue.declared.dead_letter is not None
            self._fail(row, error, for_good=dies, task=task)
            delivery.reject(error=error)
            return
        if results.succeed(row, value, using=self._using):
            _tell_finished(row, task)

    def _fail(
        self, row: TaskRow, error: BaseException, *, for_good: bool, task: Task[..., Any] | None
    ) -> None:
        """Note that it failed. Never raises for a database that is away: `error` is to be told."""
        try:
            noted = results.fail(row, error, for_good=for_good, using=self._using)
        except AWAY as away:
            logger.warning("the result of task %s does not tell of its failure: %s", row.pk, away)
            return
        if noted and for_good and task is not None:
            _tell_finished(row, task)


def _call(
    task: Task[..., Any], result: TaskResult[..., Any], schemas: dict[str, str] | None
) -> Any:
    context = [TaskContext(task_result=result)] if task.takes_context else []
    with tenants.activated(tenants.resolve(schemas) if schemas else tenants.current()):
        return task.call(*context, *result.args, **result.kwargs)


def _checked(returned: Any, task: Task[..., Any]) -> Any:
    """What can be kept of what it returned. Raises TypeError or ValueError."""
    value = normalize_json(returned)
    limit = conf.current().queues.body_bytes_max
    encoded = values.encode(value)
    json_value(encoded, what=f"what task {task.module_path} returned", bytes_max=limit)
    # Older versions cannot decode, so encode only what the column cannot hold.
    return value if values.is_plain(value, large_integers=True) else encoded


def _tell_finished(row: TaskRow, task: Task[..., Any]) -> None:
    task_finished.send(sender=type(task.get_backend()), task_result=results.told(row, task))
