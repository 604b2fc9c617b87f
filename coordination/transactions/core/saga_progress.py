"""Derive a transaction's snapshot from what this process has written, to save reading it back.

A derived snapshot is one that a read could have returned right after the write. It may be out of
date when it is used, like any other snapshot.
"""

from collections.abc import Sequence
from dataclasses import replace

from coordination.transactions.core.types import (
    ROW_REGISTER,
    ActualOutcome,
    BranchBallot,
    BranchSnapshot,
    Form,
    Mode,
    NewTransaction,
    Outcome,
    TransactionSnapshot,
    TransactionStatus,
    Vote,
)


def after_begin(new: NewTransaction) -> TransactionSnapshot:
    """Return the snapshot of a transaction that has just been stored."""
    return TransactionSnapshot(
        gid=new.gid,
        node=new.node,
        protocol=new.protocol,
        outcome=None,
        expired=False,
        ended=False,
        continue_due=new.then_signature is not None,
        deadline_ms=new.deadline_ms,
        remaining_ms=new.deadline_ms,
        register=new.register,
        period=new.period,
        branches=tuple(
            BranchSnapshot(
                seq=branch.seq,
                participant=branch.participant,
                node=branch.node,
                using=branch.using,
                mode=branch.mode,
                form=branch.form,
                after_commit=branch.commits_late,
                after=branch.after,
                begun=False,
            )
            for branch in new.branches
        ),
    )


def after_votes(
    before: TransactionSnapshot,
    ballots: Sequence[BranchBallot],
    status: TransactionStatus,
    *,
    elapsed_ms: int,
) -> TransactionSnapshot | None:
    """Compute the snapshot after the votes `ballots` were recorded, to save a database read.

    `status` is the database's reply to the votes, and `elapsed_ms` is the age of `before`.

    Return None if the caller must read the snapshot from the database instead: after an abort,
    after the deadline, if another store holds the outcome, or if the counts in `status` show that
    another process has voted or finished a step.
    """
    remaining_ms = before.remaining_ms - elapsed_ms
    # With an external register, the status does not reveal another process's earlier no vote.
    if before.register != ROW_REGISTER or status.outcome is Outcome.ABORTED or remaining_ms <= 0:
        return None
    if any(ballot.enlisted is not None for ballot in ballots):
        return None
    branches = list(before.branches)
    for ballot in ballots:
        branches[ballot.seq - 1] = replace(
            branches[ballot.seq - 1],
            vote=ballot.vote,
            actual=ballot.actual,
            after_commit=ballot.after_commit,
        )
    if status.outcome is Outcome.COMMITTED:
        branches = [_after_commit(branch) for branch in branches]
    pending = sum(branch.vote is None and branch.form is not Form.FORWARD for branch in branches)
    unfinished = sum(not branch.finished for branch in branches) + before.continue_due
    if (pending, unfinished) != (status.pending, status.unfinished):
        return None
    return replace(
        before,
        outcome=status.outcome,
        ended=status.ended,
        remaining_ms=remaining_ms,
        branches=tuple(branches),
    )


def _after_commit(branch: BranchSnapshot) -> BranchSnapshot:
    """Return a committed saga's step, marked as finished if it has nothing left to do.

    This mirrors what the SQL function `concord_end_steps` does to the step's row.
    """
    if branch.mode is Mode.SAGA and branch.vote is Vote.YES and not branch.after_commit:
        return replace(branch, actual=branch.actual or ActualOutcome.COMMITTED)
    return branch
