"""Known bugs in the transaction rules. The model checker must find a counterexample for each."""

from dataclasses import replace
from typing import ClassVar

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.engine import EngineEffect
from coordination.transactions.core.state_machines import LocalState, ModelTransaction
from coordination.transactions.core.types import (
    BranchBallot,
    Form,
    Outcome,
    TransactionSnapshot,
    Vote,
)
from tests.support.verification.modelcheck.rules import Rules
from tests.support.verification.modelcheck.world import Bounds, Kind

TWO_XA = Bounds(kinds=(Kind.XA, Kind.XA))
TWO_TCC = Bounds(kinds=(Kind.TCC, Kind.TCC))
ONE_PHASE = Bounds(kinds=(Kind.ONE_PHASE,))
CALLER_TCC = Bounds(kinds=(Kind.TCC, Kind.TCC), handlers=1, inline=True)


class Mutant(Rules):
    """A bug, the bounds within which it shows, and part of the expected violation message."""

    bounds: ClassVar[Bounds] = TWO_XA
    breaks: ClassVar[str]


class BlindWrite(Mutant):
    """The outcome is overwritten without checking for an existing one."""

    frozen = False
    breaks = "the register went from"

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return replace(row, outcome=outcome)


class VoteBeforePrepare(Mutant):
    """A yes is reported before the work is durable."""

    prepares_before_vote = False
    breaks = "voted yes without durable work"


class PresumedAbort(Mutant):
    """A prepared participant aborts after a timeout."""

    waits_for_register = False
    breaks = "voted yes without durable work"


class CommitByMajority(Mutant):
    """A repeated vote is counted again, so that it stands in for a missing one."""

    breaks = "committed without every vote"

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        again = sum(
            row.branches[ballot.seq - 1].vote is not None and ballot.vote is not Vote.NO
            for ballot in ballots
        )
        after = state_machines.record_votes(row, ballots)
        if after.outcome is None and after.pending <= again:
            return replace(after, outcome=Outcome.COMMITTED)
        return after


class NoVoteOverlooked(Mutant):
    """The transaction commits once all votes are in, even if one is no."""

    breaks = "committed without every vote"

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        decided = row.outcome is None and after.outcome is not None and after.pending == 0
        return replace(after, outcome=Outcome.COMMITTED) if decided else after


class NoTombstone(Mutant):
    """An abort leaves no tombstone, so a late message runs the work again."""

    writes_tombstone = False
    breaks = "its body ran after the tombstone"


class ProposalReportedAsOutcome(Mutant):
    """A coordinator reports its proposal instead of the register's outcome."""

    reads_register_back = False
    frozen = False
    breaks = "voted yes without durable work"


class CommitReportedBeforeLastVote(Mutant):
    """The caller is notified of a commit before the last vote is recorded."""

    reports_after_vote = False
    breaks = "reported committed while the register says nothing"


class BodyRunsAgain(Mutant):
    """The participant's code runs again without checking whether its work already committed."""

    breaks = "its work was applied"

    def prepare(self, local: LocalState, body: Vote, kind: Kind) -> tuple[LocalState, Vote]:
        return super().prepare(
            LocalState.IDLE if local is LocalState.COMMITTED else local, body, kind
        )


class EndingForgotten(Mutant):
    """A late vote overwrites a finished branch's result."""

    breaks = "its result went from aborted"

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        late = [b for b in ballots if row.branches[b.seq - 1].vote is None]
        branches = list(state_machines.record_votes(row, ballots).branches)
        for ballot in late:
            branch = branches[ballot.seq - 1]
            branches[ballot.seq - 1] = replace(branch, vote=ballot.vote, actual=ballot.actual)
        return replace(state_machines.record_votes(row, ballots), branches=tuple(branches))


class NoOrphanSweep(Mutant):
    """A branch that a duplicate prepared after the finish is never cleaned up."""

    orphan_sweep = False
    breaks = "does not finish after the faults stop"


class FinishSentOnce(Mutant):
    """The sweeper resends prepare messages, but never commit or rollback messages."""

    breaks = "does not finish after the faults stop"

    def step(self, snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
        return () if snapshot.outcome is not None else engine.step(snapshot)


class AckBeforeFinish(Mutant):
    """The result is recorded before the branch is finished."""

    bounds = TWO_TCC
    finishes_before_ack = False
    breaks = "does not finish after the faults stop"


class OnePhaseAbortedByDeadline(Mutant):
    """The deadline aborts a branch that may have committed by itself."""

    bounds = ONE_PHASE
    breaks = "a branch is committed although the outcome is aborted"

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        asked = tuple(replace(branch, form=Form.PREPARE) for branch in row.branches)
        decided = state_machines.decide(replace(row, branches=asked), outcome)
        return replace(decided, branches=row.branches)


class LastAgentIgnoresMissingVotes(Mutant):
    """The branch that should run last runs at once, and commits although votes are missing."""

    bounds = Bounds(kinds=(Kind.XA, Kind.LAST))
    sends_last_early = True
    breaks = "a branch is committed although the outcome is open"

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        forms = [branch.form for branch in row.branches]
        open_ = tuple(replace(branch, form=Form.PREPARE) for branch in row.branches)
        after = state_machines.record_votes(replace(row, branches=open_), ballots)
        pairs = zip(after.branches, forms, strict=True)
        return replace(after, branches=tuple(replace(b, form=form) for b, form in pairs))


class LastAgentAfterTheAbort(Mutant):
    """The branch that runs last commits without checking whether the transaction was aborted."""

    bounds = Bounds(kinds=(Kind.LAST,))
    sends_last_early = True
    breaks = "a branch is committed although the outcome is aborted"
    record_votes = LastAgentIgnoresMissingVotes.record_votes


class OnePhaseNoWithoutTombstone(Mutant):
    """A no vote finishes a one-phase branch that a duplicate can still commit."""

    bounds = ONE_PHASE
    tombstone_before_no = False
    breaks = "a branch is committed although the outcome is aborted"


class OnePhaseGivesUpBlind(Mutant):
    """After too many attempts, a one-phase branch votes no without reading its witness."""

    bounds = ONE_PHASE
    looks_before_no = False
    breaks = "a branch is committed although the outcome is aborted"


class OnePhaseNoFromUnknownParticipant(Mutant):
    """A worker without the participant votes no for a branch that another worker committed."""

    bounds = ONE_PHASE
    knows_participant = False
    breaks = "a branch is committed although the outcome is aborted"


class ReserveNoWithoutBarrier(Mutant):
    """A no vote finishes a tcc branch that a duplicate can still reserve."""

    bounds = TWO_TCC
    tombstone_before_no = False
    breaks = "does not finish after the faults stop"


class ReserveNoFromUnknownParticipant(Mutant):
    """A worker without the participant finishes a branch that another worker has reserved."""

    bounds = TWO_TCC
    knows_participant = False
    breaks = "does not finish after the faults stop"


class ReserveEndedUnrun(Mutant):
    """The caller finishes branches that it did not run, though a worker may have reserved them."""

    bounds = CALLER_TCC
    cancels_skipped_branches = False
    breaks = "does not finish after the faults stop"


MUTANTS: tuple[type[Mutant], ...] = tuple(Mutant.__subclasses__())
