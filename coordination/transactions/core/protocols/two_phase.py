"""Two-phase commit, with the outcome stored in a write-once value (the register).

The first outcome that is written to the register is final. A missing vote does not by itself mean
that the transaction aborted: a process must write the abort to the register. If the vote arrives at
the same time, the first write wins.

Sources: Gray (1978); for the register, Gray & Lamport (2006).
"""

from collections.abc import Sequence

from coordination.transactions.core import block_order
from coordination.transactions.core.types import (
    BranchSnapshot,
    Form,
    Outcome,
    Phase,
    TransactionSnapshot,
    Vote,
)


def decision(snapshot: TransactionSnapshot) -> tuple[Outcome, str] | None:
    """Return the outcome to propose and its reason, or None while votes may still arrive."""
    voted_no = [branch for branch in snapshot.branches if branch.vote is Vote.NO]
    if voted_no:
        return Outcome.ABORTED, f"{voted_no[0].participant} voted no"
    missing = [branch for branch in snapshot.branches if branch.vote is None]
    if not missing:
        return Outcome.COMMITTED, "every participant voted yes"
    if not snapshot.expired or any(branch.form is Form.ONE_PHASE for branch in missing):
        return None
    return Outcome.ABORTED, deadline_reason(snapshot, missing, to_prepare(snapshot))


def deadline_reason(
    snapshot: TransactionSnapshot,
    missing: Sequence[BranchSnapshot],
    requested: Sequence[BranchSnapshot],
) -> str:
    """Return the reason text for a transaction that aborts because its deadline has passed.

    `missing` are the branches that have not voted. `requested` are the branches that should have
    been preparing; if no worker started one of them, the text names the Celery queue to check.
    """
    names = ", ".join(branch.participant for branch in missing)
    reason = f"deadline {snapshot.deadline_ms / 1000:g} s passed before {names} voted"
    requested = [branch for branch in requested if not branch.is_of_block]
    # Another node may be another project, which does not record its attempts in our rows.
    if any(branch.node == snapshot.node and not branch.begun for branch in requested):
        queue = f"{snapshot.node}.{Phase.PREPARE}"
        reason += f"; no worker had received its request: is one consuming {queue}?"
    return reason


def to_prepare(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    """Return the branches to prepare now: those without a vote whose predecessors have voted.

    A `Form.LAST` branch waits for all other votes, because its commit decides the outcome.
    """
    missing = tuple(branch for branch in snapshot.branches if branch.vote is None)
    others = tuple(branch for branch in missing if branch.form is not Form.LAST)
    waiting = {branch.seq for branch in missing}
    return tuple(branch for branch in others or missing if waiting.isdisjoint(branch.after))


def to_finish(snapshot: TransactionSnapshot) -> tuple[BranchSnapshot, ...]:
    """Return the branches to commit or roll back now: the unfinished ones, in a block's order."""
    waiting = block_order.waiting(snapshot)
    return tuple(b for b in snapshot.branches if not b.finished and b.seq not in waiting)
