"""Saves how an attempt at a task has ended, and sends `task_finished`.

Each write outlasts an outage, while the consumer holds the message. If the worker gave up instead,
a finished task would run again, and its next attempt would report that the worker had vanished.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from django.utils import timezone

from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.django_tasks import batched_results, remote_results, result_changes, results
from coordination.django_tasks.core.free_runs import FreeRun
from coordination.django_tasks.database_retry import persist, retry_during_outage
from coordination.django_tasks.framework import InvalidTask, TaskResult, task_finished
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import task_of
from coordination.django_tasks.tables import SKIPPED, TaskRow
from coordination.exceptions import InvalidArgument
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.handler_failures import capture_after_success
from coordination.queues.client.handlers import BOOKKEEPING_S
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.queues.core.resent_ids import original_of
from coordination.runtime.datetimes import for_orm
from coordination.security import encryption

logger = logging.getLogger(__name__)


class UnstorableResult(Exception):
    """The task has returned a value that can never be saved."""

    def __init__(self, reason: Exception) -> None:
        super().__init__(reason)
        self.reason = reason


class AttemptRecorder:
    """Writes the row of one delivery's task, outside any batch."""

    def __init__(self, attempt: HandlerAttempt, maintainer: ResultMaintainer) -> None:
        self._attempt = attempt
        self._delivery = attempt.delivery
        self._using = maintainer.using
        self._shutdown = maintainer.shutdown
        self._saves = maintainer.saves

    def running_row(self) -> TaskRow | None:
        """Return the task's row if it shows this attempt as running."""
        id_ = original_of(self._delivery.id)
        receipt = self._delivery.receipt
        return self._persist(partial(results.running_row, id_, receipt=receipt, using=self._using))

    def stored_row(self) -> TaskRow | None:
        """Return the task's row, in whatever state."""
        rows = TaskRow.objects.using(self._using).filter(pk=original_of(self._delivery.id))
        return self._persist(partial(retry_during_outage, rows.first, using=self._using))

    def save_success(self, row: TaskRow) -> bool:
        """Save `row.value`. Return False if another attempt has succeeded first.

        Raises UnstorableResult, or during a shutdown the error of an outage.
        """
        write = partial(results.succeed, row, row.value, using=self._using)
        if self._attempt.ending is AttemptEnding.SKIPPED:
            write = partial(write, call={**row.call, SKIPPED: True})
        try:
            if remote_results.REPLY_TO in row.call:
                self._persist(partial(remote_results.send, row, self._delivery.queue.store.alias))
            return self._persist(write)
        except Exception as error:
            if is_transient(error) or not isinstance(error, (*DATABASE_ERRORS, InvalidArgument)):
                raise
            row.value = None
            raise UnstorableResult(error) from error

    def save_with_others(self, row: TaskRow) -> bool:
        """Like `save_success`, in one statement with the successes of the other threads."""
        now = timezone.now()
        save = partial(self._saves.call, row.pk, batched_results.success_of(row, now))
        try:
            is_first = self._persist(save)
        except DATABASE_ERRORS as error:
            if is_transient(error):
                raise
            return self.save_success(row)  # which tells whether this value is the cause
        if is_first:
            results.mark_successful(row, now)
        return is_first

    def send_rejection(self, row: TaskRow, error: InvalidTask) -> None:
        """Fail the result of another project's task in that project. Call this before the ack."""
        store = self._delivery.queue.store.alias
        self._persist(partial(remote_results.send_rejection, row, store, error))

    def postpone(self, row: TaskRow, run: FreeRun | None) -> None:
        """Undo the attempt's start, and record the `run` if the task was called."""
        self._persist_or_log(partial(results.postpone, row, using=self._using, run=run))

    def fail(self, row: TaskRow, error: BaseException, *, delay_ms: int | None) -> bool:
        """Record a failed attempt, which is final without a delay. Return whether it was saved."""
        is_final = delay_ms is None
        retry_at = None
        if delay_ms is not None:
            retry_at = for_orm(datetime.now(UTC) + timedelta(milliseconds=delay_ms))
        write = partial(
            results.fail, row, error, is_final=is_final, using=self._using, retry_at=retry_at
        )
        is_recorded = self._persist_or_log(write)
        if is_recorded and is_final:
            with suppress(InvalidTask):  # the consumer then logs the error
                self._announce_failure(results.to_task_result(row, task_of(row.call)), error)
        return is_recorded

    def stop(self, why: str, *, has_run: bool, kind: type[Exception]) -> None:
        """Cancel the task, with an error of that kind. The attempt counts only if it `has_run`."""
        id_ = original_of(self._delivery.id)
        receipt = self._delivery.receipt
        write = partial(
            result_changes.end_stopped,
            id_,
            receipt,
            why,
            has_run=has_run,
            using=self._using,
            kind=kind,
        )
        self._persist(partial(retry_during_outage, write, using=self._using))

    def announce(self, result: TaskResult[..., Any]) -> None:
        """Send `task_finished`. A receiver's error is logged, and changes no outcome."""
        try:
            task_finished.send(sender=type(result.task.get_backend()), task_result=result)
        except Exception as error:  # noqa: BLE001 - the task has finished all the same
            capture_after_success(error, self._delivery, step="task_finished receiver")

    def _announce_failure(self, result: TaskResult[..., Any], error: BaseException) -> None:
        self._attempt.progress.has_logged_error = True
        try:
            raise encryption.for_logging(error)
        except BaseException:  # noqa: BLE001 - Django's receiver logs the current exception
            self.announce(result)

    def _persist_or_log(self, write: Callable[[], bool]) -> bool:
        """Like `_persist`, but do not let the database's error hide the task's own."""
        try:
            return self._persist(write)
        except DATABASE_ERRORS as error:
            logged = encryption.for_logging(error)
            logger.warning("Could not record the end of %r: %s", self._delivery, logged)
            return False

    def _persist[T](self, call: Callable[[], T]) -> T:
        attempt = self._attempt

        def without_timeout() -> T:
            if not attempt.progress.is_timed_out:
                attempt.restart_timeout(BOOKKEEPING_S)
            return call()

        return persist(without_timeout, using=self._using, stop=self._shutdown)
