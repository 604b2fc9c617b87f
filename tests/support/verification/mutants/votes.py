"""Bugs in casting and counting votes."""

from dataclasses import replace

from coordination.transactions.core import state_machines
from coordination.transactions.core.state_machines import ModelTransaction
from coordination.transactions.core.types import BranchBallot, Outcome, Vote
from tests.support.verification.mutants.mutant import (
    DELAYS,
    NO_END,
    ONLY_ONE_PHASE,
    ONLY_TCC,
    Mutant,
)


class RepeatedVoteCountedAgain(Mutant):
    """A repeated vote is counted again, in place of a missing one."""

    breaks = ("committed without every vote",)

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


class MajorityIsEnough(Mutant):
    """The transaction is decided while one vote is still missing."""

    breaks = ("committed without every vote",)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        if after.outcome is None and after.pending == 1:
            return replace(after, outcome=Outcome.COMMITTED)
        return after


class NoVoteOverlooked(Mutant):
    """The transaction commits once all votes are in, even if one is no."""

    breaks = ("committed without every vote",)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        decided = row.outcome is None and after.outcome is not None and after.pending == 0
        return replace(after, outcome=Outcome.COMMITTED) if decided else after


class LastVoteCounts(Mutant):
    """A branch's second vote overwrites its first."""

    breaks = ("its vote went from",)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        branches = list(after.branches)
        for ballot in ballots:
            branches[ballot.seq - 1] = replace(branches[ballot.seq - 1], vote=ballot.vote)
        return replace(after, branches=tuple(branches))


class LostVoteCountedYes(Mutant):
    """A prepare whose reply was lost counts as a yes vote."""

    lost_vote_is_yes = True
    breaks = ("voted yes without durable work",)


class VoteBeforePrepare(Mutant):
    """A yes is reported before the work is durable."""

    prepares_before_vote = False
    breaks = ("voted yes without durable work",)


class EndingForgotten(Mutant):
    """A late vote overwrites a finished branch's result."""

    breaks = ("its result went from",)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        after = state_machines.record_votes(row, ballots)
        branches = list(after.branches)
        for ballot in ballots:
            if row.branches[ballot.seq - 1].vote is None:
                branch = replace(branches[ballot.seq - 1], vote=ballot.vote, actual=ballot.actual)
                branches[ballot.seq - 1] = branch
        return replace(after, branches=tuple(branches))


class TurnedAwayTakenForNo(Mutant):
    """An attempt that finds the branch locked votes no, while the other attempt continues."""

    locked_branch_is_no = True
    shapes = ONLY_TCC
    breaks = (NO_END, "without manual intervention")


class OnePhaseTurnedAwayTakenForNo(TurnedAwayTakenForNo):
    """The same bug in a one-phase branch."""

    shapes = ONLY_ONE_PHASE
    breaks = ("is committed although the outcome is aborted",)


class GivesUpBlind(Mutant):
    """After too many attempts, a branch votes no without checking for work that they left."""

    gives_up_after = 1
    checks_before_giving_up = False
    shapes = ONLY_ONE_PHASE
    breaks = ("is committed although the outcome is aborted",)


class ReserveGivenUpBlind(GivesUpBlind):
    """The same bug in a tcc branch, whose reservation is then never cancelled."""

    shapes = ONLY_TCC
    breaks = (NO_END,)


class LateReserveTakenForNo(Mutant):
    """After the deadline, a branch votes no without checking for a reservation."""

    checks_witness_when_late = False
    shapes = ONLY_TCC
    kinds = DELAYS
    breaks = (NO_END,)


class LateOnePhaseTakenForNo(LateReserveTakenForNo):
    """The same bug in a one-phase branch."""

    shapes = ONLY_ONE_PHASE
    breaks = ("is committed although the outcome is aborted",)
