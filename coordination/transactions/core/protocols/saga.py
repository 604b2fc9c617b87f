"""Sagas: ordered steps that commit immediately and are undone by compensations.

Each step lists the steps that must run before it. One step may be the pivot, the point of no
return: the saga commits as soon as the pivot has committed. Steps after the pivot (`Form.FORWARD`)
run after that decision and are retried until they succeed. Without a pivot, the last vote decides.

Sources: Garcia-Molina & Salem, "Sagas" (1987); for the pivot, Mehrotra et al. (1992).
"""

from coordination.transactions.core.protocols import two_phase
from coordination.transactions.core.types import (
    BranchSnapshot,
    Form,
    Outcome,
    TransactionSnapshot,
    Vote,
)

APPROVING_VOTES = (Vote.YES, Vote.READ_ONLY)


def decision(snapshot: TransactionSnapshot) -> tuple[Outcome, str] | None:
    """Return the outcome to propose and its reason, or None while votes may still arrive."""
    voted_no = [branch for branch in snapshot.branches if branch.vote is Vote.NO]
    if voted_no:
        return Outcome.ABORTED, f"{voted_no[0].participant} voted no"
    missing = _missing_votes(snapshot)
    if not missing:
        return Outcome.COMMITTED, "every step that votes is done"
    # Once the pivot has been requested it may have acted, so only its own vote can decide.
    if not snapshot.expired or [branch.form for branch in missing] == [Form.PIVOT]:
        return None
    return Outcome.ABORTED, two_phase.deadline_reason(snapshot, missing, to_prepare(snapshot))


def to_prepare(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    """Return the saga steps that may run now, before the decision.

    A step may run if it has not voted and all its predecessors have voted yes or read-only.
    """
    return tuple(
        branch
        for branch in _missing_votes(snapshot)
        if all(before.vote in APPROVING_VOTES for before in _predecessors(snapshot, branch))
    )


def to_finish(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    """Return the steps of a decided saga that can be finished (completed or compensated) now.

    These are the unfinished steps that are not waiting for another step. `_must_finish_first`
    defines the order.
    """
    unfinished = two_phase.to_finish(snapshot)
    return tuple(
        b for b in unfinished if all(other.finished for other in _must_finish_first(snapshot, b))
    )


def _must_finish_first(
    snapshot: TransactionSnapshot, branch: BranchSnapshot
) -> tuple[BranchSnapshot, ...]:
    """Return the saga steps that `branch` must wait for before it is completed or compensated.

    If the saga aborted, these are its successors, because compensations run in reverse order.

    If the saga committed, only the steps after the pivot (the step that decides the outcome) have
    yet to run. Such a step waits for its predecessors. Any other step does not wait.
    """
    if snapshot.outcome is Outcome.ABORTED:
        return tuple(other for other in snapshot.branches if branch.seq in other.after)
    return _predecessors(snapshot, branch) if branch.form is Form.FORWARD else ()


def _missing_votes(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    return tuple(b for b in snapshot.branches if b.vote is None and b.form is not Form.FORWARD)


def _predecessors(
    snapshot: TransactionSnapshot, branch: BranchSnapshot
) -> tuple[BranchSnapshot, ...]:
    return tuple(snapshot.branches[seq - 1] for seq in branch.after)
