"""Bugs in how the outcome is written, flushed and reported."""

from dataclasses import replace

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import Decide, EngineEffect
from coordination.transactions.core.state_machines import ModelTransaction
from coordination.transactions.core.types import BranchBallot, Outcome, TransactionSnapshot, Vote
from tests.support.verification.mutants.mutant import ONLY_XA, Mutant


class BlindWrite(Mutant):
    """The outcome is overwritten without checking for an existing one."""

    shapes = ONLY_XA
    breaks = ("the register went from",)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return replace(row, outcome=outcome)


class LateNoTurnsTheOutcome(Mutant):
    """A no that comes after the decision makes it an abort."""

    breaks = ("the register went from",)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        refused = any(ballot.vote is Vote.NO for ballot in ballots)
        return replace(after, outcome=Outcome.ABORTED) if refused else after


class DecisionNotFlushed(Mutant):
    """The outcome is reported before it is on disk."""

    flushes_decision = False
    breaks = ("a database crash lost the outcome",)


class ProposalReportedAsOutcome(Mutant):
    """A coordinator reports its proposal instead of the register's outcome."""

    reports_register_outcome = False
    breaks = ("reported aborted while", "reported committed while")


class FinishByStaleProposal(Mutant):
    """A coordinator finishes branches with its proposal instead of the register's outcome."""

    finishes_by_register = False
    shapes = ONLY_XA
    breaks = (
        "recorded as finished before the decision",
        "voted yes without durable work",
        "is committed although",
    )


class CommitReportedBeforeLastVote(Mutant):
    """The caller is notified of a commit before the last vote is recorded."""

    reports_after_vote = False
    breaks = ("reported committed while",)


class CallerTimeoutTakenForAbort(Mutant):
    """A caller that times out assumes an abort."""

    unknown_is_aborted = True
    breaks = ("reported aborted while",)


class TimeoutTakenForYes(Mutant):
    """At the deadline a missing vote is taken for a yes."""

    shapes = ONLY_XA
    breaks = ("committed without every vote",)

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        refused = any(branch.vote is Vote.NO for branch in snapshot.branches)
        if snapshot.expired and snapshot.outcome is None and not refused:
            return (Decide(Outcome.COMMITTED, "nobody has said no"),)
        return engine.step(snapshot)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return row if row.outcome is not None else replace(row, outcome=outcome)
