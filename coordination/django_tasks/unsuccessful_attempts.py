"""Ends an attempt that has not returned a result. A worker records every failure through `fail`."""

import logging
from dataclasses import dataclass

from coordination.django_tasks import results, successful_attempts
from coordination.django_tasks.attempt_control import AttemptControl
from coordination.django_tasks.attempt_recorder import AttemptRecorder
from coordination.django_tasks.batch_state import batch_state
from coordination.django_tasks.core.free_runs import FreeRun
from coordination.django_tasks.errors import TaskCancelled, TaskExpired
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.unique.starting import reopen_if_unstarted
from coordination.kernel.handler_signals import is_rejection
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.exactly_once import RUNNING_ELSEWHERE, find_commit
from coordination.queues.client.handler_failures import capture_after_success, capture_failure
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.queues.core.types import POSTPONE_MS, SettleAction, Settlement
from coordination.queues.inbox.repository import Claim
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR
from coordination.security.tracebacks import traceback_text

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFailure:
    """Why an attempt has failed, and what should follow."""

    error: BaseException
    delay_ms: int | None = None
    """The time until the next attempt, or None if the failure is final."""
    stop_request: str | None = None
    """With a request, the task ends as cancelled. An expiry is such a request."""
    has_run: bool = True
    """Whether this delivery has run the task, and so counts as an attempt."""


def return_to_queue(attempt: HandlerAttempt, reason: str, *, delay_ms: int = POSTPONE_MS) -> None:
    """Have the consumer put the message back, without using an attempt if it may start again.

    After a task's only start, the next delivery merely records how that has ended.
    """
    if attempt.is_only_start:
        declared = attempt.delivery.queue.declared
        receipt = attempt.delivery.receipt
        retry = acknowledgements.for_retry(declared, receipt, delay_ms=delay_ms, error=reason)
        attempt.progress.withdraw(retry)
    else:
        attempt.postpone(reason, delay_ms=delay_ms)


class UnsuccessfulAttempt:
    """Writes the row of one attempt's task, and tells the consumer how to settle its message."""

    def __init__(
        self, attempt: HandlerAttempt, maintainer: ResultMaintainer, *, atomic: str | None
    ) -> None:
        self._attempt = attempt
        self._delivery = attempt.delivery
        self._atomic = atomic
        self._using = maintainer.using
        self._control = AttemptControl(attempt, maintainer)
        self._recorder = AttemptRecorder(attempt, maintainer)

    def fail(self, row: TaskRow | None, failure: TaskFailure) -> Settlement:
        """Record a failure, unless the task has committed. Return the message's settlement.

        Without a `row`, only the message is settled. Afterwards, `has_failed` says whether the
        caller should report the error.
        """
        claim = Claim.NEW
        if self._atomic is not None:
            claim = find_commit(self._attempt, using=self._atomic)
        if claim is Claim.DONE:
            settlement = self._record_commit(failure)
        elif claim is Claim.BUSY:
            settlement = self.put_back(row, reason=RUNNING_ELSEWHERE, delay_ms=POSTPONE_MS)
        elif failure.stop_request is not None:
            settlement = self._record_stop(failure.stop_request, failure)
        else:
            settlement = self._record_failure(row, failure)
        self._attempt.progress.settle_as(settlement)
        return settlement

    def fail_and_report(self, row: TaskRow, failure: TaskFailure) -> Settlement:
        """Like `fail`, for an error that the consumer will not see, and so cannot report."""
        settlement = self.fail(row, failure)
        if self.has_failed:
            capture_failure(failure.error, [self._delivery])
        return settlement

    @property
    def has_failed(self) -> bool:
        """Whether the attempt counts as a failure."""
        return self._attempt.ending in (AttemptEnding.FAILED, AttemptEnding.REFUSED)

    def put_back(
        self,
        row: TaskRow | None,
        free_run: FreeRun | None = None,
        *,
        reason: str = "",
        delay_ms: int = 0,
    ) -> Settlement:
        """Return the task to its queue, as `return_to_queue` does, and let its row wait again."""
        if row is not None and row.receipt == self._delivery.receipt:
            self.undo_start(row, free_run)
        return_to_queue(self._attempt, reason, delay_ms=delay_ms)
        settlement = self._attempt.progress.requested
        assert settlement is not None
        self._attempt.progress.settle_as(settlement)
        return settlement

    def undo_start(self, row: TaskRow, free_run: FreeRun | None = None) -> None:
        """Let the row of a postponed attempt wait again."""
        if self._attempt.is_only_start:
            return  # the row must keep the next delivery from starting
        self._control.discard_progress()
        state = batch_state(self._attempt)
        if state is not None and state.started is not None:
            state.free_run = free_run  # `before_settle` writes the row
        else:
            self._recorder.postpone(row, free_run)
            reopen_if_unstarted(row, using=self._using)

    def _record_commit(self, failure: TaskFailure) -> Settlement:
        if failure.has_run:
            capture_after_success(failure.error, self._delivery, step="on_commit hook")
        row = self._recorder.stored_row()  # it has the value that was saved before the commit
        if row is not None:
            successful_attempts.succeed(self._attempt, self._recorder, row)
        return Settlement(self._delivery.receipt, SettleAction.ACK)

    def _record_stop(self, why: str, failure: TaskFailure) -> Settlement:
        has_expired = isinstance(failure.error, TaskExpired) and not failure.has_run
        kind = TaskExpired if has_expired else TaskCancelled
        if not isinstance(failure.error, kind):
            why += f"\n\n{traceback_text(failure.error)}"  # its cleanup may have failed
        self._recorder.stop(why, has_run=failure.has_run, kind=kind)
        self._attempt.ending = AttemptEnding.STOPPED
        logger.info("%r has expired" if has_expired else "%r was stopped", self._delivery)
        return Settlement(self._delivery.receipt, SettleAction.ACK)

    def _record_failure(self, row: TaskRow | None, failure: TaskFailure) -> Settlement:
        error = failure.error
        delay_ms = failure.delay_ms
        receipt = self._delivery.receipt
        declared = self._delivery.queue.declared
        is_refused = is_rejection(error)
        self._attempt.ending = AttemptEnding.REFUSED if is_refused else AttemptEnding.FAILED
        is_recorded = row is not None and (
            row.finished_at is not None or self._recorder.fail(row, error, delay_ms=delay_ms)
        )
        if delay_ms is not None:
            return acknowledgements.for_retry(declared, receipt, delay_ms=delay_ms, error=error)
        if declared.dead_letter is None and is_recorded:
            # A rejected message would return, and `retry()` needs only the row.
            return Settlement(receipt, SettleAction.ACK)
        if declared.dead_letter is not None and isinstance(error, results.WorkerVanished):
            return Settlement(receipt, SettleAction.DEAD, error=LEASE_EXPIRED_ERROR)
        return acknowledgements.for_reject(declared, [receipt], error=error)[0]
