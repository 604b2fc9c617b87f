"""Bugs that skip a step or run it too early."""

from dataclasses import replace

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import EngineEffect, StartContinuation
from coordination.transactions.core.state_machines import ModelTransaction
from coordination.transactions.core.types import BranchResult, Phase, TransactionSnapshot
from tests.support.verification.mutants.mutant import NO_END, ONLY_XA, Mutant, without


class NoOrphanSweep(Mutant):
    """A branch that a duplicate prepared after the finish is never cleaned up."""

    orphan_sweep = False
    shapes = ONLY_XA
    breaks = (NO_END,)


class OrphansPresumedAborted(Mutant):
    """The orphan sweep rolls back a long-prepared branch that has no outcome."""

    orphans_need_outcome = False
    shapes = ONLY_XA
    breaks = ("voted yes without durable work", "before the decision")


class FinishSentOnce(Mutant):
    """The sweeper resends prepare messages, but never commit or rollback messages."""

    breaks = (NO_END,)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        return without(engine.step(snapshot), Phase.FINISH)


class FailedFinishForgotten(Mutant):
    """A branch that could not be finished is never retried."""

    retries = False
    breaks = (NO_END,)


class AckBeforeFinish(Mutant):
    """The result is recorded before the branch is finished."""

    finishes_before_ack = False
    breaks = ("is recorded as committed, but is", NO_END)


class PreparedBeforeTheRows(Mutant):
    """Branches are prepared before the rows are durable."""

    begins_before_prepare = False
    breaks = ("is prepared before the coordinator's rows are durable",)


class ContinuedEarly(Mutant):
    """The continuation is sent while the outcome is open."""

    breaks = ("follow-up task was started before the decision",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        effects = engine.step(snapshot)
        early = snapshot.continue_due and snapshot.outcome is None
        return (*effects, StartContinuation()) if early else effects


class ContinuationForgotten(Mutant):
    """Only the deciding process sends the continuation, and it may crash."""

    breaks = (NO_END,)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        effects = engine.step(snapshot)
        return tuple([effect for effect in effects if not isinstance(effect, StartContinuation)])


class ResultBeforeTheDecision(Mutant):
    """A participant records its branch as committed after its own yes."""

    records_on_own_vote = True
    breaks = ("recorded as finished before the decision", "is recorded as committed, but is")


class OneEndTakenForAll(Mutant):
    """One branch's result is also recorded for all other branches."""

    breaks = (NO_END, "is recorded as committed, but is", "its result went from", "is committed")

    def record_results(
        self, row: ModelTransaction, results: tuple[BranchResult, ...]
    ) -> ModelTransaction:
        after = state_machines.record_results(row, results)
        word = results[0].actual
        branches = [b if b.actual is not None else replace(b, actual=word) for b in after.branches]
        return replace(after, branches=tuple(branches))


class ContinuationRecordedFirst(Mutant):
    """The continuation is recorded as sent before it is sent."""

    starts_before_record = False
    breaks = ("the continuation was not started",)


class SignatureAfterTheAck(Mutant):
    """An after-commit task is sent only after the branch's result is recorded."""

    sends_task_after_ack = True
    breaks = ("but its after-commit task was not started",)


class SignatureBeforeTheCommit(Mutant):
    """An after-commit task is sent before the branch is finished."""

    sends_task_before_commit = True
    breaks = ("but its after-commit task was started",)
