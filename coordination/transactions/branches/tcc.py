"""Try-confirm-cancel (TCC) branches: `reserve`, then `confirm` or `cancel`.

Each step runs in a local database transaction that also inserts a barrier row. That row records the
step, so the step takes effect at most once. If a cancel arrives before its reserve, the cancel
inserts the reserve's row too, so the late reserve does nothing.

A participant with `external_store` writes to a store outside that database transaction, so it may
have reserved even though its barrier row was rolled back. Its `cancel` is therefore always called,
and its steps must be idempotent and safe to arrive late.

A project's step with `external = True` first records that it may take effect; see
`external_attempts`. That row, and not the class attribute, decides what an abort does, so a process
with other code reaches the same result.

Source: the sub-transaction barrier of dtm (Ye Dongfu, 2021). Here the row is checked before the
participant's code runs.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import partial, wraps
from typing import Any

import django.db
from django.db import connections

from coordination.connections.celery.names import SoftTimeLimitExceeded
from coordination.connections.django_db import (
    atomic_blocks,
    database,
    lost_sessions,
    patches,
)
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.failpoints import hit
from coordination.runtime.attempt_context import attempt_in_worker
from coordination.runtime.deadlines import run_project_code
from coordination.transactions import spans
from coordination.transactions.branches import (
    cross_database_guard,
    external_attempts,
    idempotency_barrier,
    result_rows,
    self_deadlock,
)
from coordination.transactions.branches.idempotency_barrier import CANCEL, CONFIRM, TRY, BarrierRows
from coordination.transactions.branches.nested_enlistment import enlist
from coordination.transactions.branches.retries import BodyRetries
from coordination.transactions.branches.step_failures import Sequel
from coordination.transactions.branches.xa_attempt import (
    DECIDED_IDLE_MS,
    DECIDED_STATEMENT_MS,
    MustRollBack,
    attach_callers_locks,
    capture_failure,
    cause_of,
    decided_timeout_ms,
    describe_error,
)
from coordination.transactions.core.types import (
    DEADLINE_REASON,
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import (
    BranchBusy,
    InDoubt,
    OutcomeContradicted,
    PivotUncertain,
    StepFailed,
    StoreUnresponsive,
)
from coordination.transactions.participants import caller_deadline, capacity_holds
from coordination.transactions.participants.context import Context, VotedNo
from coordination.transactions.participants.registry import Participant

STORE_ERRORS = (StoreUnavailable, OutcomeUnknown)
"""The errors that a step raises when a store that it uses does not respond."""
OVERTIME_MS = DECIDED_STATEMENT_MS
"""The `ctx.remaining` of an external pivot's attempt that starts after the deadline."""
LATE_REASON = "the participant returned after the deadline"


@spans.traced_prepare
def prepare(work: BranchWork, participant: Participant) -> BranchBallot:
    """Run the participant's `reserve` at most once and return its vote.

    A redelivered message gets the original vote. Raises BranchBusy if another attempt is running,
    InDoubt if the commit's reply was lost, and StoreUnresponsive (which carries the no vote) if a
    store did not respond.
    """
    gid = work.branch_gid
    if database.in_transaction(work.using):
        reason = f"database {work.using!r} is inside atomic() or has autocommit off"
        if work.form is Form.PIVOT:
            # another attempt may have committed, and that cannot be checked here
            raise InDoubt(reason)
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=reason)
    if (ballot := _vote_if_expired(work, participant)) is not None:
        return ballot
    remaining_ms = work.remaining_ms if work.remaining_ms > 0 else OVERTIME_MS
    context = Context(gid=work.gid, branch=gid, remaining_ms=remaining_ms)
    retries = BodyRetries(work, participant)
    while True:
        try:
            reserved_now = _attempt(work, context, participant)
            break
        except BranchBusy:
            raise
        except Exception as error:  # noqa: BLE001 - any exception is a retry or a no vote
            retry_or_vote = _handle_failure(retries, context, error)
        if isinstance(retry_or_vote, BranchBallot):
            return retry_or_vote
        context = retry_or_vote
    if not reserved_now:
        return _vote_from_barrier(work, gid, participant)
    hit("branch.prepare.after")
    if participant.external and work.form is not Form.PIVOT and context.remaining == 0:
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=LATE_REASON)
    has_signatures = bool(context.signatures)
    return BranchBallot(
        seq=work.seq,
        vote=Vote.YES,
        after_commit=has_signatures,
        enlisted=context.joined,
        returned=context._returned,
    )


def _vote_if_expired(work: BranchWork, participant: Participant) -> BranchBallot | None:
    """Return the vote of a branch whose deadline has passed, or None if its code must run."""
    if work.remaining_ms > 0:
        return None
    if work.form is not Form.PIVOT:
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=DEADLINE_REASON)
    with suppress(PivotUncertain):
        return abort_unless_reserved(work, DEADLINE_REASON, participant)
    return None


def _attempt(work: BranchWork, context: Context, participant: Participant) -> bool:
    limit_ms = max(1, math.ceil((context.remaining or 0) * 1000))
    attempt = partial(reserve, work, context, participant, limit_ms=limit_ms)
    return external_attempts.run(work, attempt) if participant.external else attempt()


def _handle_failure(
    retries: BodyRetries, context: Context, error: Exception
) -> Context | BranchBallot:
    """Return the context for a retry of a failed `reserve`, or else the branch's vote."""
    work = retries.current
    gid = work.branch_gid
    if idempotency_barrier.is_connection_lost(work.using, error):
        raise InDoubt(str(error)) from error
    cause = cause_of(work, error)
    step = "action" if work.mode is Mode.SAGA else "reserve"
    capture_failure(work, step, error, retries.sequel(cause, context))
    reason = context.refusal or describe_error(error) + self_deadlock.timeout_hint(work, error)
    if retries.covers(cause, context):
        # An `on_commit` hook fails after the commit, which cannot be repeated.
        row = idempotency_barrier.read(work.using, idempotency_barrier.REASON, gid, TRY)
        if row is None and (next_context := retries.pause(context, reason)) is not None:
            return next_context
    try:
        ballot = _vote_after_failure(work, context, reason, retries.participant)
    except PivotUncertain:
        postponed = retries.postpone(context, reason)
        if isinstance(error, SoftTimeLimitExceeded):  # its task must end, not wait for the outcome
            raise error from None
        raise postponed from error
    if ballot.vote is not Vote.NO:
        return ballot
    ballot = replace(ballot, returned=work.note_refusal(cause))
    if isinstance(error, STORE_ERRORS):
        raise StoreUnresponsive(describe_error(error), ballot) from error
    return ballot


@attempt_in_worker
def reserve(
    work: BranchWork, context: Context, participant: Participant, *, limit_ms: int | None
) -> bool:
    """Run the participant's `reserve` in one transaction with the barrier row that records the
    step.

    Return False without running it if that row already exists. Raises the participant's exception,
    VotedNo or MustRollBack if the work must not commit, and BranchBusy if another attempt is
    running. Everything is rolled back in those cases.
    """
    idle_ms = limit_ms
    if participant.external and limit_ms is not None:
        idle_ms = limit_ms + DECIDED_IDLE_MS  # the lock keeps the compensation waiting
    with _transaction(work, context, limit_ms, idle_ms=idle_ms, reserves=True) as rows:
        if not rows.is_new:
            return False
        attach_callers_locks(work, participant)
        hit("branch.prepare.before")
        cross_database_guard.run(participant, work, context)
        if context.refusal is not None:
            raise VotedNo(context.refusal)
        # An external step has taken effect anyway, and its compensation needs the result.
        if context.remaining == 0 and not participant.external:
            raise MustRollBack(f"{LATE_REASON}, so its reserve step is rolled back")
        enlist(work, context)
        writes = []
        if context.signatures:
            writes.append(rows.save_signatures(context.stored_signatures()))
        if context._returned:
            writes.append(result_rows.save(work, context._returned))
        rows.seal_reserve(writes)
    return True


@contextmanager
def _transaction(
    work: BranchWork,
    context: Context,
    limit_ms: int | None = None,
    *,
    idle_ms: int | None,
    reserves: bool = False,
) -> Iterator[BarrierRows]:
    """Open the database transaction of one TCC step, and lock the branch against other attempts.

    `limit_ms` is the timeout of each statement. Pass None for a step that runs after the decision,
    when the transaction's deadline no longer applies. `idle_ms` is as for `lock_branch`.
    """
    statement_ms = decided_timeout_ms(work) if limit_ms is None else limit_ms
    lock_ms = idempotency_barrier.FINISH_LOCK_MS if limit_ms is None else limit_ms
    guard = self_deadlock.guard(work, context, statement_ms)
    atomic = OwnAtomic(work.using, durable=True)
    with atomic_blocks.close_if_left_open(work.using), ExitStack() as cleanup, guard, atomic:
        cleanup.callback(patches.restore_commit, connections[work.using])
        capacity_holds.set_isolation(work)
        yield idempotency_barrier.lock_branch(
            work.using,
            context.branch,
            lock_ms=lock_ms,
            statement_ms=statement_ms,
            idle_ms=idle_ms,
            reserves=reserves,
        )
        connection: Any = connections[work.using]
        connection.run_on_commit[:] = [
            (savepoints, _as_project_code(hook), robust)
            for savepoints, hook, robust in connection.run_on_commit
        ]


def _as_project_code(hook: Callable[[], object]) -> Callable[[], object]:
    """Free an `on_commit` hook, which may release a lock, from the transaction's deadline."""
    return wraps(hook)(lambda: run_project_code(hook))


def abort_unless_reserved(
    work: BranchWork, reason: str, participant: Participant | None
) -> BranchBallot:
    """Abort a TCC branch unless its `reserve` step has committed, and return the branch's vote.

    The vote is yes if `reserve` has committed and was not cancelled. Otherwise it is no, and any
    later `reserve` is blocked. `participant` is None if the participant is not registered in this
    process. Raises BranchBusy while an attempt is running, InDoubt if the database did not respond,
    and PivotUncertain.
    """
    if _block_reserve(work):
        return _no_vote(work, reason, participant)
    return _vote_from_barrier(work, work.branch_gid, participant)


def _block_reserve(work: BranchWork, *, has_voted_no: bool = False) -> bool:
    """Stop the branch's `reserve` step from running later. Return False if it already ran.

    This inserts the barrier row that `reserve` would insert itself. A late `reserve` finds the row
    and does nothing. Raises PivotUncertain for an external pivot that may have taken effect, unless
    its code `has_voted_no`.
    """
    using = work.using
    try:
        with (
            external_attempts.waiting_for_leases(work),
            idempotency_barrier.locked(using, work.branch_gid) as rows,
        ):
            if work.form is Form.PIVOT and rows.may_have_started() and rows.reason(TRY) is None:
                if not has_voted_no:
                    raise PivotUncertain(f"{work.participant} may have taken effect")
                external_attempts.require_none_running(rows)
                rows.insert(CANCEL, CANCEL)  # nothing is left to undo
            return rows.forbid_reserve()
    except django.db.Error as error:
        idempotency_barrier.is_connection_lost(using, error)
        raise InDoubt(str(error)) from error


StepCaller = Callable[[Callable[..., Any]], Any]
FinishStep = Callable[[BranchWork, BarrierRows, StepCaller, Participant], ActualOutcome]


def finish(work: BranchWork, outcome: Outcome, participant: Participant) -> BranchResult:
    """Run the TCC participant's `confirm` after a commit, or its `cancel` after an abort.

    The step takes effect at most once. Return how the branch finished. Raises BranchBusy, InDoubt
    or StepFailed if the step must be retried.
    """
    if outcome is Outcome.COMMITTED:
        return run_finish_step(work, participant, _confirm, "confirm")
    return run_finish_step(work, participant, cancel, "cancel")


@attempt_in_worker
def run_finish_step(
    work: BranchWork, participant: Participant, step: FinishStep, name: str
) -> BranchResult:
    """Run a branch's confirm, cancel or compensation in its own database transaction.

    Return how the branch finished. If the branch committed, also call the participant's
    `on_finished` hook. Raises BranchBusy, InDoubt or StepFailed if the step must be retried.
    """
    gid = work.branch_gid
    context = Context(gid=work.gid, branch=gid)
    # Only a project's code may be idle for long. A queue's or counter's step is Concord's own.
    idle_ms = None if participant.route is None else lost_sessions.SILENCE_MS
    try:
        with (
            external_attempts.waiting_for_leases(work),
            _transaction(work, context, idle_ms=idle_ms) as rows,
        ):
            context._read_result = lambda: result_rows.load(work, rows.stored_result())
            actual = step(work, rows, partial(_call, work, context, participant), participant)
        if actual is ActualOutcome.COMMITTED and participant.on_finished is not None:
            hit("branch.ended.before")
            # Call the hook before the result is recorded, so that a retry calls it after a crash.
            participant.on_finished(context, **work.require_args())
    except BranchBusy:
        raise
    except OutcomeContradicted as error:
        return _contradicted_result(work, gid, error)
    except Exception as error:
        raise retryable_error(work, name, error, describe_error(error)) from error
    return BranchResult(seq=work.seq, actual=actual, reason=_heuristic_reason(actual))


def _call(
    work: BranchWork, context: Context, participant: Participant, method: Callable[..., Any]
) -> None:
    caller_deadline.check(participant)
    args = work.require_args()
    connection = connections[work.using]
    cross_database_guard.call(participant, context, method, args, connection)


def retryable_error(work: BranchWork, step: str, error: Exception, reason: str) -> InDoubt:
    """Capture the failure of a step that must be retried, and return the error to raise.

    That is InDoubt if a database or store was unreachable, and StepFailed for any other failure.
    """
    if idempotency_barrier.is_connection_lost(work.using, error):
        return InDoubt(reason)
    capture_failure(work, step, error, Sequel.ENDLESS_RETRY)
    if isinstance(error, STORE_ERRORS):
        return InDoubt(reason)
    return StepFailed(reason + self_deadlock.holder_hint(error))


def _contradicted_result(work: BranchWork, gid: str, error: OutcomeContradicted) -> BranchResult:
    """Return a branch's result when its external store reports the opposite of the outcome.

    Normally, return what the store reports. But if the store reports a rollback and the branch's
    database shows that `confirm` ran, return COMMITTED. This happens when this process was paused
    for so long that another one confirmed the branch, and the store then deleted its record of the
    reservation.
    """
    confirmed = (
        idempotency_barrier.read(work.using, idempotency_barrier.REASON, gid, CONFIRM) is not None
    )
    if confirmed and error.actual is ActualOutcome.HEURISTIC_ROLLBACK:
        return BranchResult(seq=work.seq, actual=ActualOutcome.COMMITTED)
    return BranchResult(seq=work.seq, actual=error.actual, reason=str(error))


def _confirm(
    work: BranchWork, rows: BarrierRows, call: StepCaller, participant: Participant
) -> ActualOutcome:
    if not rows.is_reserved():
        return ActualOutcome.HEURISTIC_ROLLBACK
    if rows.insert(CONFIRM, CONFIRM):
        assert participant.confirm is not None
        call(participant.confirm)
        rows.check_will_commit(CONFIRM)
    return ActualOutcome.COMMITTED


def cancel(
    work: BranchWork, rows: BarrierRows, call: StepCaller, participant: Participant
) -> ActualOutcome:
    """Run the participant's `cancel` at most once, and block a `reserve` that arrives late.

    Pass this function to `run_finish_step`.
    """
    # True if the branch never reserved; from now on it cannot.
    unreserved = rows.forbid_reserve()
    if not participant.external_store and rows.may_have_started():
        external_attempts.require_none_running(rows)
    elif unreserved and not participant.external_store:
        return ActualOutcome.ABORTED
    if rows.reason(CONFIRM) is not None:
        return ActualOutcome.HEURISTIC_COMMIT
    # A pivot needs no compensation. If it has none, the operator who aborted it undoes its work.
    if rows.insert(CANCEL, CANCEL) and (participant.cancel or work.form is not Form.PIVOT):
        assert participant.cancel is not None
        call(participant.cancel)
        rows.check_will_commit(CANCEL)
    return ActualOutcome.ABORTED


def _heuristic_reason(actual: ActualOutcome) -> str:
    if actual is ActualOutcome.HEURISTIC_ROLLBACK:
        return (
            "the barrier row that records the participant's reserve() is missing: it was "
            "deleted or cancelled outside Concord"
        )
    if actual is ActualOutcome.HEURISTIC_COMMIT:
        return "a barrier row records the participant's confirm(): it was confirmed outside Concord"
    return ""


def _vote_after_failure(
    work: BranchWork, context: Context, reason: str, participant: Participant
) -> BranchBallot:
    """Return a TCC branch's vote after its `reserve` step raised, and block any later `reserve`.

    If it were not blocked, a redelivered message could run `reserve` after the branch has finished.

    The vote is normally no. If `reserve` has committed despite the error, the branch is not marked
    as finished, so that its `cancel` runs later. A saga's pivot (the step whose commit decides the
    saga) cannot be undone, so it votes yes if it has committed.
    """
    block = partial(_block_reserve, work, has_voted_no=context._has_voted_no)
    try:
        unreserved = block()
    except PivotUncertain:
        raise
    except InDoubt:
        # Retry now (it is idempotent): a later attempt would find the barrier row, but would not
        # know why the branch failed.
        unreserved = block()
    if unreserved:
        return _no_vote(work, reason, participant)
    if work.form is Form.PIVOT:  # it has committed, and cannot be undone
        return _vote_from_barrier(work, work.branch_gid, participant)
    return BranchBallot(
        seq=work.seq,
        vote=Vote.NO,
        reason=f"{reason} (its reserve() had committed and will be cancelled)",
    )


def _vote_from_barrier(work: BranchWork, gid: str, participant: Participant | None) -> BranchBallot:
    row = idempotency_barrier.read(work.using, idempotency_barrier.RESERVED, gid)
    if row is not None and row[0] == TRY:
        _, stored = idempotency_barrier.signatures_and_result(work.using, gid)
        returned = result_rows.load(work, stored)
        return BranchBallot(
            seq=work.seq, vote=Vote.YES, after_commit=bool(row[1]), returned=returned
        )
    return _no_vote(work, "it was already cancelled", participant)


def _no_vote(work: BranchWork, reason: str, participant: Participant | None) -> BranchBallot:
    """Return a TCC branch's no vote, which normally also marks the branch as aborted.

    The branch stays unfinished if it is an external step that may have started, if its participant
    writes to an external store, or if that is unknown in this process (None). Such a participant
    may have reserved something, so its `cancel` must still be called.
    """
    needs_cancel = (
        participant is None
        or participant.external_store
        or idempotency_barrier.read(work.using, idempotency_barrier.NEEDS_CANCEL, work.branch_gid)
    )
    actual = None if needs_cancel else ActualOutcome.ABORTED
    return BranchBallot(seq=work.seq, vote=Vote.NO, actual=actual, reason=reason)
