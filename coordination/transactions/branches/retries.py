"""Repeat a participant that has `retry_on`, or that is an external pivot, and record its attempts.

A caller that runs a branch itself pauses between the attempts. A worker does not: it records when
the next attempt is due, and the sweeper requests it then.
"""

import random
import time
from contextlib import suppress
from dataclasses import dataclass, replace

from coordination.connections.celery.names import SoftTimeLimitExceeded
from coordination.connections.django_db import atomic_blocks
from coordination.runtime import clock
from coordination.runtime.attempt_context import is_worker_job
from coordination.transactions.branches.step_failures import Sequel
from coordination.transactions.core import retry_delays
from coordination.transactions.core.types import BranchWork, Form, Phase
from coordination.transactions.errors import RETRYABLE, AttemptPostponed
from coordination.transactions.participants import cancellation
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant
from coordination.transactions.stores.backends import identity, store

VOTE_MS = 200
"""The time before the deadline in which no retry is planned, so that the no vote is in time."""
REMOTE_S = 2.0
"""How long one request of an HTTP caller is retried. That caller then sends another."""
CANCELLATION_POLL_S = 0.05


@dataclass(slots=True)
class BodyRetries:
    """The attempts that one process makes at a branch."""

    work: BranchWork
    participant: Participant
    count: int = 0

    @property
    def current(self) -> BranchWork:
        """Return the branch with the number of the running attempt."""
        return replace(self.work, attempt=self.work.attempt + self.count)

    @property
    def is_external_pivot(self) -> bool:
        """Return whether neither an exception nor the deadline ends the attempts."""
        return self.participant.external and self.work.form is Form.PIVOT

    def covers(self, error: Exception | None, context: Context) -> bool:
        """Return whether the participant asks for a retry after `error`, and time is left."""
        return (
            isinstance(error, Exception if self.is_external_pivot else self.participant.retry_on)
            and not isinstance(error, SoftTimeLimitExceeded)
            and context.refusal is None
            and (context.remaining or 0) * 1000 > VOTE_MS
        )

    def sequel(self, error: Exception | None, context: Context) -> Sequel:
        """Return what follows the failure of the running attempt."""
        if context.after_decision or (self.is_external_pivot and not context._has_voted_no):
            return Sequel.ENDLESS_RETRY
        return Sequel.RETRY if self.covers(error, context) else Sequel.NO_VOTE

    def postpone(self, context: Context, reason: str) -> AttemptPostponed:
        """Leave the next attempt to the sweeper, and return the error that ends this one."""
        work = self.current
        if work.has_row:
            delay_ms = self._delay_ms(context)
            with suppress(*RETRYABLE), atomic_blocks.outside_transaction(store().using):
                store().postpone(work, error=reason[:500], delay_ms=delay_ms, by=identity())
        return AttemptPostponed(reason)

    def pause(self, context: Context, reason: str) -> Context | None:
        """Wait after a rollback, and return the next attempt's context, or None to vote no.

        Raises AttemptPostponed if this thread must not wait.
        """
        delay_ms = self._delay_ms(context)
        until = clock.monotonic() + delay_ms / 1000
        if not self._may_wait(until - context.started):
            raise self.postpone(context, reason)
        self._record("branch.delayed", error=reason[:500], delay_ms=delay_ms)
        while (left_s := until - clock.monotonic()) > 0:
            time.sleep(min(left_s, CANCELLATION_POLL_S))
            cancellation.check()
        if context.remaining == 0 or self._is_decided():
            return None
        self.count += 1
        self._record("branch.sent")
        return Context(
            gid=context.gid,
            branch=context.branch,
            remaining_ms=context.remaining_ms,
            started=context.started,
        )

    def _delay_ms(self, context: Context) -> int:
        is_overtime = self.is_external_pivot and self.work.remaining_ms <= 0
        return retry_delays.delay_ms(
            self.current.attempt,
            remaining_ms=None if is_overtime else int((context.remaining or 0) * 1000),
            uniform=random.random(),  # noqa: S311
        )

    def _may_wait(self, total_s: float) -> bool:
        """Return whether this thread may stay with the branch for `total_s` since it began."""
        local = self.work.local
        if is_worker_job() or (local is not None and local.frees_thread):
            return False
        if self.work.has_row:
            return self.work.remaining_ms > 0
        return total_s <= REMOTE_S

    def _record(self, kind: str, *, error: str | None = None, delay_ms: int = 0) -> None:
        work = self.current
        if not work.has_row:
            return
        data = {"seq": work.seq, "phase": Phase.PREPARE, "attempt": work.attempt}
        retry_ms = None
        if error is not None:
            data |= {"error": error, "retry_in_ms": delay_ms}
            # The branch's lock is free during the pause, so keep the sweeper from resending.
            retry_ms = delay_ms + store().resend_after_ms
        with suppress(*RETRYABLE), atomic_blocks.outside_transaction(store().using):
            store().append_event(
                work.gid,
                kind,
                seq=work.seq,
                data=data,
                by=identity(),
                error=error,
                retry_ms=retry_ms,
            )

    def _is_decided(self) -> bool:
        if self.work.has_row:
            with suppress(*RETRYABLE), atomic_blocks.outside_transaction(store().using):
                status = store().status(self.work.gid)
                return status is None or status.outcome is not None
        return False
