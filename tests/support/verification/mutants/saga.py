"""Bugs in sagas."""

from dataclasses import replace

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import Decide, EngineEffect, SendPhase, StartContinuation
from coordination.transactions.core.state_machines import LocalState, ModelTransaction
from coordination.transactions.core.types import (
    ActualOutcome,
    Form,
    Outcome,
    Phase,
    TransactionSnapshot,
)
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind
from coordination.transactions.simulator.protocols.saga import (
    SHAPES,
    SagaAdapter,
    SagaCoordinator,
    SagaTransitionCache,
    SagaWorld,
)
from tests.support.verification.mutants.mutant import NO_END, Mutant, subclass


class OfASaga:
    """The settings that all saga mutants share."""

    adapter = SagaAdapter
    shapes = SHAPES


class StepAskedTooEarly(OfASaga, Mutant):
    """A step starts before its predecessors have voted."""

    breaks = ("action ran before its predecessors had voted",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        effects = engine.step(snapshot)
        if snapshot.outcome is not None or any(isinstance(effect, Decide) for effect in effects):
            return effects
        missing = [b for b in snapshot.branches if b.vote is None and b.form is not Form.FORWARD]
        return tuple([SendPhase(Phase.PREPARE, branch.seq) for branch in missing])


class CompensatedOutOfOrder(OfASaga, Mutant):
    """Every step is compensated at once."""

    breaks = ("compensated before its successors",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        if snapshot.outcome is not Outcome.ABORTED:
            return engine.step(snapshot)
        return _at_once(snapshot)


class OvertakenStepEnded(OfASaga, Mutant):
    """A prepare message that arrives after the decision finishes its step out of order."""

    _coordinator = subclass(SagaCoordinator, finishes_on_late_prepare=True)
    adapter = subclass(SagaAdapter, world_class=subclass(SagaWorld, coordinator_class=_coordinator))
    breaks = ("compensated before its successors",)


class VoteNotFlushed(OfASaga, Mutant):
    """A step's successors start before its vote is on disk."""

    adapter = subclass(SagaAdapter, cache_class=subclass(SagaTransitionCache, flushes_votes=False))
    breaks = (
        "action ran before its predecessors had voted",
        "compensated before its successors",
    )


class PivotAbortedByDeadline(OfASaga, Mutant):
    """The deadline aborts a saga whose pivot may have acted."""

    breaks = ("aborted although its deciding step (the pivot) has run",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        if snapshot.outcome is None and snapshot.expired:
            return (Decide(Outcome.ABORTED, "the deadline has passed"),)
        return engine.step(snapshot)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return row if row.outcome is not None else replace(row, outcome=outcome)


class ForwardDoneTooEarly(OfASaga, Mutant):
    """A step after the pivot starts before its predecessors have finished."""

    breaks = ("follows the pivot ran too early",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        if snapshot.outcome is not Outcome.COMMITTED:
            return engine.step(snapshot)
        return _at_once(snapshot)


class EmptyCompensationForgotten(OfASaga, Mutant):
    """A compensation that overtakes its action leaves no tombstone, so the action runs."""

    breaks = ("its action was not compensated", "compensated before its successors", NO_END)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.IDLE, Outcome.ABORTED):
            return local, ActualOutcome.ABORTED
        return state_machines.finish(local, outcome, mode=kind.mode, form=kind.form)


class CompensationSkipped(OfASaga, Mutant):
    """A completed step is recorded as aborted without being compensated."""

    breaks = ("its action was not compensated",)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.DONE, Outcome.ABORTED):
            return local, ActualOutcome.ABORTED
        return state_machines.finish(local, outcome, mode=kind.mode, form=kind.form)


def _at_once(snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
    """Finish all unfinished steps at once."""
    unfinished = [branch for branch in snapshot.branches if not branch.finished]
    sends = tuple([SendPhase(Phase.FINISH, branch.seq) for branch in unfinished])
    return (*sends, StartContinuation()) if snapshot.continue_due else sends
