"""Known bugs in the saga rules. The model checker must find a counterexample for each."""

from dataclasses import replace
from typing import ClassVar

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import EngineEffect, SendPhase
from coordination.transactions.core.protocols import saga
from coordination.transactions.core.state_machines import ModelBranch, ModelTransaction
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    Form,
    Outcome,
    Phase,
    TransactionSnapshot,
)
from tests.support.verification.modelcheck.mutants import Mutant
from tests.support.verification.modelcheck.world import Bounds, Kind

TWO_STEPS = Bounds(kinds=(Kind.SAGA, Kind.SAGA), after=((), (1,)))
WITH_PIVOT = Bounds(kinds=(Kind.SAGA, Kind.PIVOT, Kind.FORWARD), handlers=1, after=((), (1,), (2,)))


class SagaMutant(Mutant):
    """A bug in the order in which steps run or finish."""

    bounds: ClassVar[Bounds] = TWO_STEPS


class CompensatedAtOnce(SagaMutant):
    """All steps are compensated at once, not in reverse."""

    breaks = "is compensated before its successors"

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        if snapshot.outcome is None or snapshot.ended:
            return engine.step(snapshot)
        return tuple(SendPhase(Phase.FINISH, b.seq) for b in snapshot.branches if not b.finished)


class AskedAtOnce(SagaMutant):
    """A step starts before its predecessor has voted."""

    breaks = "ran before its predecessors had voted"

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        effects = engine.step(snapshot)
        if snapshot.outcome is not None or not all(isinstance(each, SendPhase) for each in effects):
            return effects
        return tuple(SendPhase(Phase.PREPARE, b.seq) for b in snapshot.branches if b.vote is None)


class ActionAfterItsCompensation(SagaMutant):
    """A compensation is not recorded, so a late message runs the step's action again."""

    writes_tombstone = False
    breaks = "its body ran after the tombstone"


class ActionAfterTheEmptyCompensation(SagaMutant):
    """Compensating a step that never ran leaves no tombstone, so its late action is never
    undone.
    """

    tombstone_on_empty_compensation = False
    breaks = "its body ran after the tombstone"


class CompensatedInTheTurnOfAnother(SagaMutant):
    """A prepare message that arrives after the decision finishes the step at once."""

    breaks = "is compensated before its successors"
    ends_overtaken = True


class EndedUnheard(SagaMutant):
    """An abort assumes that a step without a vote never ran."""

    bounds = Bounds(kinds=(Kind.SAGA, Kind.SAGA), handlers=1, after=((), (1,)))
    breaks = "ended as aborted, but its action was not compensated"

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        decided = state_machines.decide(row, outcome)
        if row.outcome is not None or decided.outcome is not Outcome.ABORTED:
            return decided
        return replace(decided, branches=tuple(map(_ended_unless_voted, decided.branches)))


def _ended_unless_voted(branch: ModelBranch) -> ModelBranch:
    return replace(branch, actual=ActualOutcome.ABORTED) if branch.vote is None else branch


class DeadlineBehindThePivot(SagaMutant):
    """The deadline aborts although the pivot was started and may have run."""

    bounds = WITH_PIVOT
    breaks = "aborted although the pivot has acted"

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        plain = tuple(
            replace(b, form=Form.PREPARE) if b.form is Form.PIVOT else b for b in row.branches
        )
        decided = state_machines.decide(replace(row, branches=plain), outcome)
        pairs = zip(decided.branches, row.branches, strict=True)
        return replace(decided, branches=tuple(replace(b, form=was.form) for b, was in pairs))


class LatePivotSaysNoBlindly(SagaMutant):
    """A pivot that is retried after the deadline votes no without checking whether it ran."""

    bounds = WITH_PIVOT
    looks_before_no = False
    breaks = "aborted although the pivot has acted"


class ForwardAsked(SagaMutant):
    """The steps after the pivot are started with the others."""

    bounds = WITH_PIVOT
    breaks = "after the pivot ran too early"

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        effects = engine.step(snapshot)
        if snapshot.outcome is not None or not all(isinstance(each, SendPhase) for each in effects):
            return effects
        behind = (b for b in snapshot.branches if b.form is Form.FORWARD)
        return (*effects, *(SendPhase(Phase.PREPARE, branch.seq) for branch in behind))


class ForwardOutOfOrder(SagaMutant):
    """The steps after the pivot all run at once."""

    bounds = Bounds(
        kinds=(Kind.PIVOT, Kind.FORWARD, Kind.FORWARD), handlers=1, after=((), (1,), (2,))
    )
    breaks = "after the pivot ran too early"
    step = CompensatedAtOnce.step


class ForwardAwaited(SagaMutant):
    """The decision waits until the deadline for votes that steps after the pivot never give."""

    bounds = WITH_PIVOT
    breaks = "aborted although the pivot has acted"

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        decided = row.outcome is None and after.outcome is Outcome.COMMITTED
        silent = any(branch.vote is None for branch in after.branches)
        if not (decided and silent):
            return after
        plain = state_machines.record_votes(replace(row, outcome=Outcome.COMMITTED), ballots)
        return replace(plain, outcome=None)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        decision = saga.decision(snapshot)
        if snapshot.outcome is None and decision is not None and _committed(decision[0]):
            return ()
        return engine.step(snapshot)


def _committed(outcome: Outcome) -> bool:
    return outcome is Outcome.COMMITTED


class ForwardNeverSent(SagaMutant):
    """Only the steps that voted are finished."""

    bounds = WITH_PIVOT
    breaks = "does not finish after the faults stop"

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        return tuple(
            effect
            for effect in engine.step(snapshot)
            if not isinstance(effect, SendPhase) or effect.phase is Phase.PREPARE
        )


SAGA_MUTANTS: tuple[type[SagaMutant], ...] = tuple(SagaMutant.__subclasses__())
