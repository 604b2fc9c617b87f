"""Bugs in branches that commit without preparing: one-phase branches and those that run last."""

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import EngineEffect, SendPhase
from coordination.transactions.core.state_machines import ModelTransaction
from coordination.transactions.core.types import BranchBallot, Outcome, Phase, TransactionSnapshot
from coordination.transactions.simulator.engine.transaction_shapes import TransactionShape
from coordination.transactions.simulator.protocols.two_phase import LAST
from tests.support.verification.mutants.mutant import (
    NO_END,
    ONLY_LAST,
    ONLY_ONE_PHASE,
    Mutant,
    as_if_prepared,
    without,
)


class OnePhaseAbortedByDeadline(Mutant):
    """The deadline aborts a branch that may have committed by itself."""

    shapes = ONLY_ONE_PHASE
    breaks = ("is committed although the outcome is aborted",)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return as_if_prepared(row, lambda each: state_machines.decide(each, outcome))


class OnePhaseAskedOnce(Mutant):
    """The prepare message of a one-phase branch is not resent after its vote was lost."""

    shapes = ONLY_ONE_PHASE
    breaks = (NO_END,)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        return without(engine.step(snapshot), Phase.PREPARE)


class LastAgentIgnoresMissingVotes(Mutant):
    """The branch that runs last commits although other votes are missing."""

    sends_last_early = True
    shapes = ONLY_LAST
    breaks = (
        "is committed although the outcome is open",
        "is committed although the outcome is ab",
    )

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        return as_if_prepared(row, lambda each: state_machines.record_votes(each, ballots))

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        missing = [branch for branch in snapshot.branches if branch.vote is None]
        if snapshot.outcome is None and not snapshot.expired:
            return tuple([SendPhase(Phase.PREPARE, branch.seq) for branch in missing])
        return engine.step(snapshot)


class LastAgentAfterTheAbort(Mutant):
    """The branch that runs last commits without checking whether the transaction was aborted."""

    sends_last_early = True
    shapes = (TransactionShape((LAST,), inline=True),)
    breaks = ("is committed although the outcome is aborted",)
    record_votes = LastAgentIgnoresMissingVotes.record_votes


class LastAgentInTwoCommits(Mutant):
    """The branch that runs last commits its work first, and records its vote separately."""

    last_agent_is_atomic = False
    shapes = ONLY_LAST
    breaks = (
        "is committed although the outcome is open",
        "is committed although the outcome is ab",
    )
