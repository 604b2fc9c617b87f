"""The worker's side of a task's progress, its own timeout, and its interruptions."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from asgiref.sync import iscoroutinefunction

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.django_tasks import progress, stop_requests
from coordination.django_tasks.database_retry import persist, retry_during_outage
from coordination.django_tasks.errors import TaskCancelled, TaskInterrupted
from coordination.django_tasks.framework import Task
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.options import options_of
from coordination.django_tasks.reporting import reporting_to
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_secrets import mask_call
from coordination.kernel.handler_signals import is_rejection, requested_delay_ms
from coordination.queues.client.attempt import HandlerAttempt
from coordination.security import encryption
from coordination.security.quoted_secrets import attach

logger = logging.getLogger(__name__)

_is_async = conf.cached(iscoroutinefunction)


def start_timeout(attempt: HandlerAttempt, task: Task[..., Any]) -> None:
    """Start the task's own timeout, or else its queue's."""
    timeout_ms = options_of(task).timeout_ms
    if timeout_ms is not None:
        attempt.set_timeout(timeout_ms / 1000)
    attempt.restart_timeout()


def call_task(attempt: HandlerAttempt, task: Task[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call the task's function, so that it can report its progress and be interrupted."""
    interruption = attempt.interruption
    try:
        with reporting_to(attempt):
            if _is_async(task.func):
                value = interruption.call_async(partial(task.acall, *args, **kwargs))
            else:
                value = interruption.call(partial(task.call, *args, **kwargs))
    except BaseException as error:
        attach(error, lambda: mask_call(attempt.delivery.body).secrets)
        if not isinstance(error, Exception):
            raise
        is_deliberate = is_rejection(error) or requested_delay_ms(error) is not None
        if _is_interrupted(attempt) and not (is_deliberate or isinstance(error, TaskInterrupted)):
            raise TaskInterrupted(str(interruption.error)) from error
        raise
    if _is_interrupted(attempt):
        # An `except Exception` in the task must not let a deploy turn half its work into a success.
        interruption.raise_error()
    return value


def _is_interrupted(attempt: HandlerAttempt) -> bool:
    interruption = attempt.interruption
    return interruption.is_delivered and isinstance(interruption.error, TaskInterrupted)


def has_provisional_stop(attempt: HandlerAttempt) -> bool:
    """Return whether the attempt was interrupted before the caller of `stop()` had committed."""
    error = attempt.interruption.error
    return isinstance(error, TaskCancelled) and error.is_provisional


class AttemptControl:
    """Writes one attempt's progress and reads its stop, before and after the task's code runs."""

    def __init__(self, attempt: HandlerAttempt, maintainer: ResultMaintainer) -> None:
        self._attempt = attempt
        self._using = maintainer.using
        self._shutdown = maintainer.shutdown

    def reset_progress(self, row: TaskRow) -> None:
        """Remove an earlier attempt's progress from a row that was just marked as running."""
        if row.progress is not None:
            self._write_progress(partial(progress.clear, self._attempt, using=self._using))

    def save_progress(self) -> None:
        """Save the task's last report. Call this before the end of the attempt is recorded."""
        if (report := self._attempt.report) is not None:
            self._write_progress(partial(progress.save, {self._attempt: report}, using=self._using))

    def discard_progress(self) -> None:
        """Remove the progress of a postponed attempt, whose next start may not read the row."""
        if self._attempt.report is not None:
            self._attempt.report = None
            self._write_progress(partial(progress.clear, self._attempt, using=self._using))

    def stop_request(self) -> str | None:
        """Return the committed request to stop the task, if there is one."""
        if has_provisional_stop(self._attempt):
            id_ = progress.task_id(self._attempt)
            wait = partial(stop_requests.wait_for_caller, id_, using=self._using)
            patiently = partial(retry_during_outage, wait, using=self._using)
            return persist(patiently, using=self._using, stop=self._shutdown)
        if isinstance(known := self._attempt.interruption.error, TaskCancelled):
            return str(known)
        rows = progress.row_of(self._attempt, using=self._using)
        try:
            with statement_deadline(self._using):
                return rows.values_list("stop_request", flat=True).first()
        except DATABASE_ERRORS as error:  # the next attempt then finds the request
            reconnect_after(error, using=self._using)
            return None

    def _write_progress(self, write: Callable[[], None]) -> None:
        try:
            retry_during_outage(write, using=self._using)
        except DATABASE_ERRORS as error:  # that must not change the task's outcome
            logged = encryption.for_logging(error)
            logger.warning("Could not save the progress of %r: %s", self._attempt.delivery, logged)
