"""Three-phase commit (Skeen 1981), with the outcome stored in a write-once value (the register).

Before the decision, each participant learns that all have voted yes, and records that in its own
database (the pre-commit). A participant that cannot reach the coordinator then knows which outcome
to propose: commit if it has pre-committed, otherwise abort.

In Skeen's protocol, each participant applies that outcome by itself, so a network partition can
make participants disagree. Here a participant only proposes the outcome to the register, where the
first proposal wins. Several processes can therefore recover a transaction at once, without electing
a leader.
"""

from coordination.transactions.core.protocols import two_phase
from coordination.transactions.core.types import (
    BranchSnapshot,
    Mode,
    Outcome,
    TransactionSnapshot,
    Vote,
)

to_prepare = two_phase.to_prepare
to_finish = two_phase.to_finish


def decision(snapshot: TransactionSnapshot) -> tuple[Outcome, str] | None:
    """Return `(outcome, reason)`: whether three-phase commit should commit or abort, and why.

    Return None while the participants' votes or pre-commit confirmations may still arrive.
    """
    proposal = two_phase.decision(snapshot)
    if proposal is None or proposal[0] is Outcome.ABORTED:
        return proposal
    missing = to_precommit(snapshot)
    if not missing:
        return Outcome.COMMITTED, "every participant voted yes and pre-committed"
    if not snapshot.expired:
        return None
    if len(missing) < len(_can_precommit(snapshot)):
        return Outcome.COMMITTED, "every participant voted yes, and at least one pre-committed"
    deadline_s = snapshot.deadline_ms / 1000
    return Outcome.ABORTED, (
        f"deadline {deadline_s:g} s passed before any participant pre-committed"
    )


def to_precommit(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    """Return the branches that must still be told that all votes were yes (the pre-commit).

    The result is empty while a vote is missing, or if any vote is no.
    """
    if any(branch.vote in (None, Vote.NO) for branch in snapshot.branches):
        return ()
    return tuple(branch for branch in _can_precommit(snapshot) if not branch.precommitted)


def _can_precommit(snapshot: TransactionSnapshot) -> list[BranchSnapshot]:
    """Return the branches that take part in the pre-commit phase of three-phase commit.

    These voted yes and have a Django database in which to record the pre-commit, so HTTP services
    are excluded.
    """
    return [
        branch
        for branch in snapshot.branches
        if branch.vote is Vote.YES and branch.mode is not Mode.HTTP
    ]
