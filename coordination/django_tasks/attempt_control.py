"""The worker's side of a task's progress, its own timeout, and requests to stop it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from asgiref.sync import iscoroutinefunction

from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.django_tasks import progress, result_changes
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.framework import Task
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.options import options_of
from coordination.django_tasks.outages import outlast_outage
from coordination.django_tasks.reporting import reporting_to
from coordination.django_tasks.tables import TaskRow
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.exactly_once import has_taken_effect
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.security import encryption
from coordination.security.tracebacks import traceback_text

T = TypeVar("T")

logger = logging.getLogger(__name__)


def start_timeout(attempt: HandlerAttempt, task: Task[..., Any]) -> None:
    """Start the task's own timeout, or else its queue's."""
    timeout_ms = options_of(task).timeout_ms
    if timeout_ms is not None:
        attempt.set_timeout(timeout_ms / 1000)
    attempt.restart_timeout()


def call_task(attempt: HandlerAttempt, task: Task[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call the task's function, so that it can report its progress and be interrupted."""
    with reporting_to(attempt):
        if iscoroutinefunction(task.func):
            return attempt.interruption.call_async(partial(task.acall, *args, **kwargs))
        return attempt.interruption.call(partial(task.call, *args, **kwargs))


class AttemptControl:
    """Writes the progress and the stop of one attempt, before and after the task's code runs."""

    def __init__(
        self, attempt: HandlerAttempt, maintainer: ResultMaintainer, *, atomic: str | None
    ) -> None:
        self._atomic = atomic
        self._attempt = attempt
        self._using = maintainer.using
        self._shutdown = maintainer.shutdown

    def begin(self, row: TaskRow) -> bool:
        """Prepare a row that was just marked as running. Return False if the task was stopped."""
        if row.stop_request is not None:
            return not self._record_stop(row.stop_request, has_run=False)
        if row.progress is not None:
            self._write_progress(partial(progress.clear, self._attempt, using=self._using))
        return True

    def save_progress(self) -> None:
        """Save the task's last report. Call this before the end of the attempt is recorded."""
        if (report := self._attempt.report) is not None:
            self._write_progress(partial(progress.save, {self._attempt: report}, using=self._using))

    def discard_progress(self) -> None:
        """Remove the progress of a postponed attempt, whose next start may not read the row."""
        if self._attempt.report is not None:
            self._attempt.report = None
            self._write_progress(partial(progress.clear, self._attempt, using=self._using))

    def end_if_stopped(self, error: BaseException) -> bool:
        """Conclude an attempt that has ended with `error`, and return whether it was stopped.

        The task is then cancelled, and its message must be acked.
        """
        self.save_progress()
        why = self._stop_request()
        if why is None:
            return False
        if not isinstance(error, TaskCancelled):
            why += f"\n\n{traceback_text(error)}"  # its cleanup may have failed
        return self._record_stop(why, has_run=True)

    def _stop_request(self) -> str | None:
        if isinstance(known := self._attempt.interruption.error, TaskCancelled):
            return str(known)
        rows = progress.row_of(self._attempt, using=self._using)
        try:
            with statement_deadline(self._using):
                return rows.values_list("stop_request", flat=True).first()
        except DATABASE_ERRORS as error:  # `begin` then finds the request before the next attempt
            reconnect_after(error, using=self._using)
            return None

    def _record_stop(self, why: str, *, has_run: bool) -> bool:
        """Cancel the task and return True, unless it had committed before it was cut off."""
        delivery = self._attempt.delivery
        if self._atomic and self._persist(partial(has_taken_effect, delivery, using=self._atomic)):
            return False  # an attempt that finds the inbox's record ends as successful
        id_ = progress.task_id(self._attempt)
        write = partial(result_changes.end_stopped, id_, delivery.receipt, why, has_run=has_run)
        self._persist(partial(write, using=self._using))
        self._attempt.ending = AttemptEnding.STOPPED
        logger.info("%r was stopped", delivery)
        return True

    def _persist(self, call: Callable[[], T]) -> T:
        patiently = partial(retry_during_outage, call, using=self._using)
        return outlast_outage(patiently, using=self._using, stop=self._shutdown)

    def _write_progress(self, write: Callable[[], None]) -> None:
        try:
            retry_during_outage(write, using=self._using)
        except DATABASE_ERRORS as error:  # that must not change the task's outcome
            logged = encryption.for_logging(error)
            logger.warning("Could not save the progress of %r: %s", self._attempt.delivery, logged)
