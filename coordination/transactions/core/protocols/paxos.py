"""Paxos commit (Gray and Lamport, "Consensus on Transaction Commit", 2006).

Each branch's vote is stored in a Paxos quorum, in a value that can be written only once (a
register). The stored votes alone determine the outcome: committed if all are yes, aborted if any is
no. No process therefore has to wait for a coordinator. To abort, a process proposes a no vote for
each branch that has not voted; a vote that was stored first wins. The transaction's row in the
coordinator's database is only a copy of the result.
"""

from collections.abc import Iterable
from dataclasses import replace

from coordination.transactions.core.protocols import two_phase
from coordination.transactions.core.types import ActualOutcome, BranchBallot, Outcome, Vote

decision = two_phase.decision
"""Paxos commit picks the outcome to propose by the same rule as two-phase commit.

To carry out an abort, a process then stores a no vote in the Paxos quorum for each branch that has
not voted.
"""
to_prepare = two_phase.to_prepare
to_finish = two_phase.to_finish

YES, READ_ONLY, NO = Vote.YES.value, Vote.READ_ONLY.value, Vote.NO.value
"""The votes of a transaction branch, as they are stored in the Paxos quorum.

Storing a yes takes one round trip, and storing either other value takes two.
"""


def outcome(stored: Iterable[str | None]) -> Outcome | None:
    """Return the transaction's outcome, given each branch's vote as stored in the Paxos quorum.

    Any no vote aborts. Otherwise return None while a vote is missing.
    """
    votes = set(stored)
    if NO in votes:
        return Outcome.ABORTED
    return None if None in votes else Outcome.COMMITTED


def reconcile(ballot: BranchBallot, stored: str) -> BranchBallot:
    """Return the vote that counts for a branch, which may differ from this attempt's `ballot`.

    `stored` is the vote that the Paxos quorum holds for the branch. Another attempt or a timeout
    may have stored it first.
    """
    if stored == ballot.vote or (stored == READ_ONLY and ballot.vote is Vote.YES):
        # If an earlier attempt was read-only, the work that this attempt prepared still counts.
        return ballot
    if stored == NO and ballot.vote is Vote.YES:
        # Another process timed the branch out. The abort will roll back its prepared work.
        reason = "its vote arrived after a no had been written to its register"
        return replace(ballot, vote=Vote.NO, actual=None, reason=reason)
    return ballot_from_register(ballot.seq, stored, ballot.reason)


def ballot_from_register(seq: int, stored: str, reason: str) -> BranchBallot:
    """Build a branch's vote (`BranchBallot`) from only the value stored in the Paxos quorum."""
    if stored == READ_ONLY:
        return BranchBallot(seq=seq, vote=Vote.READ_ONLY, actual=ActualOutcome.READ_ONLY)
    if stored == NO:
        return BranchBallot(seq=seq, vote=Vote.NO, reason=reason)
    # The attempt that voted may have stored after-commit signatures.
    return BranchBallot(seq=seq, vote=Vote.YES, after_commit=True)
