"""Saga branches: an action that commits at once, and a compensation that runs after an abort.

A saga step reuses the code for try-confirm-cancel (TCC) branches: its action runs as `reserve` and
its compensation as `cancel`. As in TCC, each leaves a row in the barrier table, so an action that
arrives after its compensation is rejected. If the saga commits, the step has nothing left to do.

The pivot is the step whose commit decides the saga. A branch that comes after the pivot, whatever
its mode, does not vote and runs only once the saga has committed.
"""

from functools import partial

from coordination.runtime.attempt_context import attempt_in_worker
from coordination.runtime.deadlines import run_project_code
from coordination.transactions.branches import tcc, xa
from coordination.transactions.branches.idempotency_barrier import BarrierRows
from coordination.transactions.branches.tcc import StepCaller
from coordination.transactions.branches.xa_attempt import describe_error
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.errors import BranchBusy, StepFailed
from coordination.transactions.participants import caller_deadline, commit_hooks
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant


def prepare(work: BranchWork, participant: Participant) -> BranchBallot:
    """Run a saga step's action at most once, and return the step's vote.

    Raises the same errors as `tcc.prepare`.
    """
    if participant.cancel is None and work.form is Form.PREPARE:
        reason = (
            f"the saga step {participant.name} has no compensate method, and is neither the "
            "pivot (the step whose commit decides the saga) nor after it"
        )
        return BranchBallot(seq=work.seq, vote=Vote.NO, reason=reason)
    return tcc.prepare(work, participant)


def finish(work: BranchWork, outcome: Outcome, participant: Participant) -> BranchResult:
    """Finish a saga step: after a commit, check that its action took effect; after an abort, run
    its compensation. Raises the same errors as `tcc.finish`.
    """
    if outcome is Outcome.COMMITTED:
        return tcc.run_finish_step(work, participant, _verify_action, "action")
    return tcc.run_finish_step(work, participant, _compensate, "compensate")


def run_forward_step(work: BranchWork, participant: Participant) -> BranchResult:
    """Run and commit, at most once, a saga step that comes after the pivot (the deciding step).

    Raises BranchBusy or InDoubt if the step must be retried. A step that votes no is retried too.
    """
    caller_deadline.check(participant)
    if work.mode is Mode.XA:
        return _forward_prepared(work, participant)
    gid = work.branch_gid
    context = Context(gid=work.gid, branch=gid, after_decision=True)
    try:
        tcc.reserve(work, context, participant, limit_ms=None)
    except BranchBusy:
        raise
    except Exception as error:
        raise tcc.retryable_error(
            work, "action", error, context.refusal or describe_error(error)
        ) from error
    finisher = finish if work.mode is Mode.SAGA else tcc.finish
    return finisher(work, Outcome.COMMITTED, participant)


@attempt_in_worker
def _forward_prepared(work: BranchWork, participant: Participant) -> BranchResult:
    # This step commits at once, so its hooks can run here, even in a worker.
    hooks = commit_hooks.CommitHooks(work.gid)
    try:
        result = hooks.collect(partial(_prepare_and_commit, work, participant))
        run_project_code(partial(hooks.run_and_log, committed=not result.actual.heuristic))
        return result
    finally:
        hooks.take().run(committed=False)  # the outcome may be unknown


def _prepare_and_commit(work: BranchWork, participant: Participant) -> BranchResult:
    ballot = xa.prepare(work, participant)
    if ballot.vote is Vote.READ_ONLY:
        return BranchResult(seq=work.seq, actual=ActualOutcome.READ_ONLY, returned=ballot.returned)
    if ballot.actual is ActualOutcome.HEURISTIC_COMMIT:
        # A retry would apply the work twice.
        return BranchResult(
            seq=work.seq, actual=ActualOutcome.HEURISTIC_HAZARD, reason=ballot.reason
        )
    if ballot.vote is Vote.NO:
        raise StepFailed(ballot.reason)
    return xa.finish(work, Outcome.COMMITTED)


def _verify_action(
    work: BranchWork, rows: BarrierRows, call: StepCaller, participant: Participant
) -> ActualOutcome:
    return ActualOutcome.COMMITTED if rows.is_reserved() else ActualOutcome.HEURISTIC_ROLLBACK


def _compensate(
    work: BranchWork, rows: BarrierRows, call: StepCaller, participant: Participant
) -> ActualOutcome:
    if work.form is not Form.PREPARE and rows.is_reserved():
        return (
            ActualOutcome.HEURISTIC_COMMIT
        )  # forced abort: the pivot and later steps cannot be undone
    return tcc.cancel(work, rows, call, participant)
