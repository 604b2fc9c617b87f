"""Keep a transaction within its caller's deadline, and abort it if the caller is interrupted.

Either way, the caller decides the transaction itself before it leaves. Otherwise a worker could
commit it after the caller has released a lock, or while the caller's retry does the same work.
"""

import logging
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from coordination.connections.celery.names import SoftTimeLimitExceeded
from coordination.connections.django_db import atomic_blocks, database
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, deadlines
from coordination.transactions.branches import one_phase
from coordination.transactions.client import aio
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.core.engine import Decide, step
from coordination.transactions.core.types import Form, NewTransaction, Outcome, TransactionStatus
from coordination.transactions.errors import RETRYABLE, PivotUncertain
from coordination.transactions.execution import action_runner
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.participants import cancellation
from coordination.transactions.participants.caller_deadline import CallerDeadline
from coordination.transactions.participants.cancellation import Cancellation
from coordination.transactions.participants.registry import find
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)


GRACE_MS = 500
"""How long after the deadline the call goes on, so that a late branch can give its own reason."""
RETRY_PAUSE_S = 0.05


def is_interruption(error: BaseException | None) -> bool:
    """Return whether `error` is known to come from a cancellation or a signal handler."""
    return isinstance(error, SoftTimeLimitExceeded) or not isinstance(error, Exception | None)


@dataclass(slots=True, kw_only=True)
class Supervisor:
    """Runs the steps of one transaction's caller, and decides the transaction if they cannot."""

    waiter: OutcomeWaiter
    aborts_if_interrupted: bool
    due: float = math.inf
    """The call's deadline, in monotonic seconds."""
    new: NewTransaction | None = None
    """The transaction, from the moment when its rows may exist until the caller has settled it."""
    is_creator: bool = True
    """False if an earlier call with the same idempotency key began the transaction."""
    is_cancelled: bool = False
    _step_deadline: CallerDeadline = field(default_factory=CallerDeadline, init=False)

    def start(self, deadline_ms: int) -> None:
        """Start the call's deadline."""
        self._step_deadline = CallerDeadline(clock.monotonic() + deadline_ms / 1000)
        self.due = self._step_deadline.at + GRACE_MS / 1000

    def run[T](self, call: Callable[[], T]) -> T:
        """Run `call` within the deadline. Abort the transaction if the call is interrupted."""
        watched = partial(cancellation.run, call, is_cancelled=lambda: self.is_cancelled)
        return deadlines.run(partial(self._run, watched), until=self.due)

    def _run[T](self, call: Callable[[], T]) -> T:
        try:
            result = self._step_deadline.run(call)
            self.expire_if_due()
        except CoordinationError:
            raise
        except BaseException as error:
            self.abort(error)
            raise
        finally:
            database.drain()  # an error may come between a request and the wait for its reply
        return result

    async def run_in_thread(self, call: Callable[[], object]) -> None:
        """Like `run`, in a thread. If the task is cancelled, the thread stops at its next step."""

        def run() -> None:
            with suppress(Cancellation):  # the task raises CancelledError instead
                self.run(call)

        def stop() -> None:
            self.is_cancelled = self.aborts_if_interrupted

        await aio.in_thread(run, until=self.due, stop=stop)

    async def arun[T](self, call: Awaitable[T]) -> T:
        """Async version of `run`."""
        try:
            result = await call
            if self._is_due():
                await aio.clean_up(self.expire_if_due)
        except CoordinationError, GeneratorExit:  # a closed coroutine cannot wait
            raise
        except BaseException as error:
            await self.aabort(error)
            raise
        return result

    def abort(self, error: BaseException) -> None:
        """Abort the undecided transaction of a caller that `error` has interrupted."""
        if self.aborts_if_interrupted and self.is_creator:
            self.abort_because(f"its caller was stopped by {type(error).__name__}")

    def abort_because(self, reason: str) -> None:
        """Abort the transaction unless it is decided, and finish its inline branches."""
        self._settle(partial(_abort, reason=reason))

    async def aabort(self, error: BaseException) -> None:
        """Async version of `abort`. A further cancellation does not interrupt it."""
        if self.new is not None:
            await aio.clean_up(partial(self.abort, error))

    def expire_if_due(self) -> None:
        """Decide the transaction if the deadline has passed, without waiting for a sweeper."""
        if self._is_due():
            self._settle(partial(_expire, is_creator=self.is_creator))

    def _is_due(self) -> bool:
        return self.new is not None and clock.monotonic() >= self.due

    def _settle(self, decide: Callable[[NewTransaction], TransactionStatus | None]) -> None:
        """Call `decide` until there is an outcome, and then finish the inline branches."""
        new = self.new
        if new is None:
            return

        def settle() -> None:
            while not (self.waiter.known_decision() or self.waiter.poll() or deadlines.is_over()):
                try:
                    self.waiter.status = decide(new)
                except PivotUncertain:
                    return  # workers repeat it until it has a result
                except (CoordinationError, *RETRYABLE):
                    pass
                if self.waiter.known_decision() is None:
                    time.sleep(RETRY_PAUSE_S)  # a server is down, or the deciding branch is running
            inline = [branch.seq for branch in new.branches if branch.inline]
            runner = SagaRunner(gid=new.gid, local_seqs=inline, recheck_all=True)
            self._step_deadline.run(runner.advance)

        try:
            with atomic_blocks.outside_transaction(store().using):
                deadlines.run(partial(deadlines.run_cleanup, settle), until=self.due)
        except (CoordinationError, *RETRYABLE) as error:
            logger.warning("Could not finish transaction %s; the sweeper will: %s", new.gid, error)
        self.new = None


def _abort(new: NewTransaction, *, reason: str) -> TransactionStatus | None:
    status = action_runner.decide(new.gid, Outcome.ABORTED, reason=reason)
    if status is None:
        # The interrupted insert of the rows may still commit, so complete it and abort then.
        store().begin(new)
        status = action_runner.decide(new.gid, Outcome.ABORTED, reason=reason)
    if status is not None and status.outcome is None:
        return _abandon_deciding_branch(new, reason)
    return status


def _expire(new: NewTransaction, *, is_creator: bool) -> TransactionStatus | None:
    for stored in store().snapshots([new.gid]):
        snapshot = stored
        if is_creator:
            # The stored deadline counts from the insert of the rows, which may have been slow. The
            # rows do not show that inline branches began, so the reason would blame the workers.
            inline = {branch.seq for branch in new.branches if branch.inline}
            branches = (replace(b, begun=b.begun or b.seq in inline) for b in stored.branches)
            snapshot = replace(stored, expired=True, branches=tuple(branches))
        for effect in step(snapshot):
            if isinstance(effect, Decide):
                return action_runner.apply_decision(snapshot, effect)
        if snapshot.expired and snapshot.outcome is None:
            return _abandon_deciding_branch(new, one_phase.DEADLINE_REASON)
    return None


def _abandon_deciding_branch(new: NewTransaction, reason: str) -> TransactionStatus | None:
    """Record the vote of the branch whose own commit decides: no, unless it has committed.

    Return None if only another node can reach that branch. Raises BranchBusy while it is running.
    """
    for branch in new.branches:
        is_reachable = branch.node == new.node and branch.using
        participant = find(branch.participant) if is_reachable else None
        if branch.form in (Form.ONE_PHASE, Form.PIVOT) and participant is not None:
            work = new.first_attempt(branch)
            ballot = action_runner.abandon_branch(work, participant, reason=reason)
            return action_runner.record_votes(new.gid, ballot, quorum=new.quorum)
    return None
