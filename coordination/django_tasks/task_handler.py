"""Runs the Django task (`django.tasks`) that a queue message describes, and records its result."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.connections.django_db import tenants
from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks import batched_results, results, value_encoding
from coordination.django_tasks.batched_results import Start, Success
from coordination.django_tasks.database_retry import DATABASE_OUTAGES, retry
from coordination.django_tasks.framework import (
    InvalidTask,
    Task,
    TaskContext,
    TaskResult,
    has_own_receivers,
    normalize_json,
    task_finished,
    task_started,
)
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import TENANTS_HEADER, is_call, task_of
from coordination.django_tasks.ownership import foreign_sender
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel.json_values import BODY_SETTING, json_value
from coordination.queues.api import Delivery
from coordination.queues.client.exactly_once import (
    RUNNING_ELSEWHERE,
    is_running_elsewhere,
    run_once,
)
from coordination.queues.client.handler_call import call_eagerly, call_handler
from coordination.queues.client.handler_failures import capture_after_success
from coordination.queues.client.handlers import BOOKKEEPING_S, Handler
from coordination.queues.core.resent_ids import original_of
from coordination.queues.core.retry_rules import is_last_attempt
from coordination.queues.core.types import Declaration, SettleAction, Settlement
from coordination.queues.stores.companions import Companion
from coordination.queues.stores.protocol import QueueStore
from coordination.security import encryption
from coordination.security.project_identity import HEADER, own_identity
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)

UNKNOWN_TASK_DELAY_S: Final = 60
"""The seconds, multiplied by the attempt number, before retrying a task that cannot be imported.

The task's code may be missing only because a deployment is in progress.
"""
FOREIGN_TASK_DELAY_S: Final = 10
"""The same for a task of another project, whose own worker may receive the next attempt."""
BATCH_START_AGE_MAX_S: Final = 10
BATCHED_VALUE_CHARS_MAX: Final = 4_000
"""A task with a larger return value saves its result by itself, which keeps a batch small."""


@dataclass(slots=True)
class _BatchState:
    """What the consumer's batches have done, and must still do, for one task's result."""

    started: Start | None = None
    success: Success | None = None


class _UnstorableValue(Exception):
    """The task has returned a value that cannot be stored. The cause says why."""


class TaskHandler(Handler):
    """Runs the task in each delivered message. All threads of a worker share one instance.

    On PostgreSQL, a batch is marked as running by the statement that reserves it, and its results
    are saved by the one that acks it. With the queue in another store, each takes a statement.
    """

    def __init__(
        self,
        maintainer: ResultMaintainer,
        accepted_nodes: Sequence[str] = (),
        *,
        atomic: str | None = None,
    ) -> None:
        """Create a handler that uses `maintainer` to send the heartbeats of running tasks."""
        self._maintainer, self._using = maintainer, maintainer.using
        self._accepted, self.atomic = accepted_nodes, atomic
        self._is_batched = is_postgresql(self._using)

    def before_reserve(self, store: QueueStore, declared: Declaration) -> Companion | None:
        if not self._shares_statements(store):
            return None
        return batched_results.start_with_reserve(
            sender=own_identity().text(), is_last=is_last_attempt(declared, 1)
        )

    def before_dispatch(
        self, deliveries: Sequence[Delivery], companion: Companion | None = None
    ) -> None:
        self._maintainer.add(
            {delivery.receipt: original_of(delivery.id) for delivery in deliveries}
        )
        if not self._is_batched:
            return
        started = batched_results.started_by(companion) if companion else {}
        unstarted = [delivery for delivery in deliveries if delivery.id not in started]
        if unstarted:
            try:
                started |= self._start_separately(unstarted)
            except Exception as error:  # noqa: BLE001 - each task then marks its own row
                logger.warning("Could not mark %s tasks as running: %s", len(unstarted), error)
        for delivery in deliveries:
            delivery._attempt.attachment = _BatchState(started.get(delivery.id))

    def before_settle(
        self, deliveries: Sequence[Delivery], outcomes: Sequence[Settlement]
    ) -> Companion | None:
        is_shared = self._shares_statements(deliveries[0].queue.store)
        successes = {}
        releases = {}
        for delivery, outcome in zip(deliveries, outcomes, strict=True):
            state = delivery._attempt.attachment
            may_be_started = is_shared or state is not None
            if state is not None and state.success is not None:
                successes[original_of(delivery.id)] = state.success
            elif outcome.action is SettleAction.RELEASE and may_be_started:
                releases[original_of(delivery.id)] = delivery.receipt
        if not (successes or releases):
            return None
        call = batched_results.finish_with_settle(successes, releases)
        if is_shared:
            return call
        finish = partial(batched_results.finish_separately, call, using=self._using)
        if successes:
            retry(finish, (StoreUnavailable, OutcomeUnknown), using=self._using)
        else:
            with suppress(CoordinationError):  # the next attempt then reports a vanished worker
                finish()
        return None

    def after_abort(self, delivery: Delivery, error: BaseException) -> None:
        with suppress(*DATABASE_OUTAGES, InvalidTask):
            row = results.running_row(
                original_of(delivery.id), receipt=delivery.receipt, using=self._using
            )
            if row is not None:
                try:
                    raise error  # Django's receiver logs the exception that is being handled
                except CoordinationError:
                    self._fail(delivery, row, error, is_final=row.is_last, task=task_of(row.call))

    def after_settle(self, deliveries: Sequence[Delivery]) -> None:
        self._maintainer.remove(each.receipt for each in deliveries)

    def __call__(self, delivery: Delivery) -> None:
        """Run the task in a delivered message.

        The consumer acks the message if this returns and nacks it if this raises, unless this
        method has already rejected, nacked or released the message.
        """
        if not is_call(delivery.body):
            delivery.reject(
                error="the message is not a task: it was not published by QueueBackend.enqueue()"
            )
            return
        try:
            row = self._start(delivery)
        except DATABASE_OUTAGES as error:
            # The task has not started, so do not count an attempt: an outage must not dead-letter
            # every task.
            delivery._postpone(f"The task's result cannot be saved: {error_text(error)}")
            return
        if row is not None:
            self._run_task(delivery, row)

    def _shares_statements(self, store: QueueStore) -> bool:
        return self._is_batched and store.database == self._using

    def _start_separately(self, deliveries: Sequence[Delivery]) -> dict[str, Start]:
        """Mark this project's first attempts as running, with one statement."""
        own = own_identity().text()
        receipts = {
            delivery.id: delivery.receipt
            for delivery in deliveries
            if delivery.attempts == 1 and delivery.headers.get(HEADER) == own
        }
        if not receipts:
            return {}
        is_last = is_last_attempt(deliveries[0].queue.declared, 1)
        return batched_results.start(receipts, is_last=is_last, using=self._using)

    def _start(self, delivery: Delivery) -> TaskRow | None:
        """Return the task's row, which is marked as running, or None if the task must not run."""
        call, receipt, state = delivery.body, delivery.receipt, delivery._attempt.attachment
        is_last = is_last_attempt(delivery.queue.declared, delivery.attempts)
        if state is not None and state.started is not None and _is_recent(state.started):
            row = results.new_row(delivery.id, call)
            at, worker = state.started
            at = max(at, row.enqueued_at)
            results.mark_started(row, receipt=receipt, is_last=is_last, at=at, worker=worker)
            return row
        if sender := foreign_sender(delivery, using=self._using, accepted=self._accepted):
            _hand_back(delivery, sender)
            return None
        if self.atomic and delivery.suspect and is_running_elsewhere(delivery, using=self.atomic):
            delivery._postpone(RUNNING_ELSEWHERE)
            return None
        found = results.start_attempt(
            delivery.id, call, receipt=receipt, is_last=is_last, using=self._using
        )
        if found is None:
            logger.info("%r has succeeded, or was cancelled or retried; skipping it", delivery)
        return found

    def _run_task(self, delivery: Delivery, row: TaskRow) -> None:
        try:
            task = task_of(delivery.body)
        except InvalidTask as error:
            # The enqueuing process may run newer code than this worker, so allow a retry.
            logger.warning("%r: %s", delivery, error)
            self._fail(delivery, row, error, is_final=row.is_last, task=None)
            delivery.nack(delay=UNKNOWN_TASK_DELAY_S * delivery.attempts, error=error)
            return
        try:
            result = results.to_task_result(row, task)
            run = partial(self._run_or_skip, delivery, row, result)
            if not call_handler(run, what=f"task {task.module_path}"):
                return
        except _UnstorableValue as failure:
            # A retry would repeat the task's work, and return the same.
            cause = failure.__cause__ or failure
            is_dead_lettered = delivery.queue.declared.dead_letter is not None
            try:
                raise cause from None
            except (TypeError, ValueError):
                self._fail(delivery, row, cause, is_final=is_dead_lettered, task=task)
            delivery.reject(error=cause)
            return
        except BaseException as error:
            if not delivery._attempt.is_timed_out:
                self._fail(delivery, row, error, is_final=row.is_last, task=task)
            raise
        if not delivery._attempt.is_timed_out:
            self._succeed(delivery, row, result)

    def _run_or_skip(self, delivery: Delivery, row: TaskRow, result: TaskResult[..., Any]) -> bool:
        """Run the task and set `row.value`. Return False if it was postponed instead."""
        task = result.task

        def run() -> Any:
            delivery._attempt.restart_timeout()
            task_started.send(sender=type(task.get_backend()), task_result=result)
            call = partial(_call_task, task, result, delivery.headers.get(TENANTS_HEADER))
            returned = call_eagerly(call, what=f"task {task.module_path}")
            try:
                return _storable_return_value(returned, task)
            except (TypeError, ValueError) as error:
                raise _UnstorableValue from error

        def run_and_save() -> None:
            results.save_value(row, run(), using=self._using)

        try:
            if self.atomic is not None:
                return run_once(delivery, run_and_save, using=self.atomic, name=task.name)
            row.value = run()
            return True
        finally:
            delivery._attempt.restart_timeout(BOOKKEEPING_S)

    def _succeed(self, delivery: Delivery, row: TaskRow, result: TaskResult[..., Any]) -> None:
        state = delivery._attempt.attachment
        is_small = row.value is None or len(json.dumps(row.value)) <= BATCHED_VALUE_CHARS_MAX
        # A receiver of the project may expect the result to be saved.
        if state is not None and is_small and not has_own_receivers(task_finished):
            results.mark_successful(row, row.value)
            state.success = batched_results.success_of(row)
            results.copy_outcome(row, result)
        elif results.succeed(row, row.value, using=self._using):
            result = results.to_task_result(row, result.task)
        else:
            return
        try:
            _send_finished(result)
        except Exception as error:  # noqa: BLE001 - the task has succeeded all the same
            capture_after_success(error, delivery, step="task_finished receiver")

    def _fail(
        self,
        delivery: Delivery,
        row: TaskRow,
        error: BaseException,
        *,
        is_final: bool,
        task: Task[..., Any] | None,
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
        delivery._attempt.has_logged_error = True  # by Django's receiver of the signal
        if (logged := encryption.for_logging(error)) is error:
            _send_finished(results.to_task_result(row, task))
            return
        try:
            raise logged
        except RuntimeError:  # Django's receiver logs the exception that is being handled
            _send_finished(results.to_task_result(row, task))


def _is_recent(started: Start) -> bool:
    """Return False if the worker has stalled so long that the task may have been cancelled."""
    return time.time() - started[0].timestamp() < BATCH_START_AGE_MAX_S


def _hand_back(delivery: Delivery, sender: str) -> None:
    """Leave a task to its own project. If that never receives it, it becomes a dead letter."""
    error = (
        f"node {conf.current().node!r} did not run this task, because another project enqueued it: "
        f"{sender}. Give each project its own store or PREFIX, or list the sender in the option "
        "ACCEPT_FROM in TASKS."
    )
    logger.warning("%r: %s", delivery, error)
    delivery.nack(delay=FOREIGN_TASK_DELAY_S * delivery.attempts, error=error)


def _call_task(
    task: Task[..., Any], result: TaskResult[..., Any], schemas: dict[str, str] | None
) -> Any:
    context = [TaskContext(task_result=result)] if task.takes_context else []
    with tenants.activated(tenants.resolve(schemas) if schemas else tenants.current()):
        return task.call(*context, *result.args, **result.kwargs)


def _storable_return_value(returned: Any, task: Task[..., Any]) -> Any:
    """Return the task's return value in storable form. Raises TypeError or ValueError."""
    if returned is None:
        return None
    value = normalize_json(returned)
    limit = conf.current().queues.body_bytes_max
    encoded = value_encoding.encode(value)
    what = f"the return value of task {task.module_path}"
    json_value(encoded, what=what, bytes_max=limit, setting=BODY_SETTING)
    # Older Concord releases cannot decode encoded values, so encode only if the JSON column needs
    # it.
    return value if value_encoding.is_plain(value, large_integers=True) else encoded


def _send_finished(result: TaskResult[..., Any]) -> None:
    task_finished.send(sender=type(result.task.get_backend()), task_result=result)
