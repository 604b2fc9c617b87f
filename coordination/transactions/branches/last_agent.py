"""The last agent optimization: one branch's local COMMIT decides the whole transaction.

That branch (the last agent) runs in the coordinator's database, after all other branches have voted
yes. One local commit can therefore store their votes, the outcome and the last agent's work
atomically. This saves the PREPARE, a separate write of the decision and the COMMIT PREPARED (Gray
1978). The outcome is still decided only in the transaction's row.
"""

from collections.abc import Sequence

from coordination.connections.django_db import database
from coordination.connections.django_db.database import StatementBatch
from coordination.failpoints import hit
from coordination.transactions.branches.xa_attempt import XaAttempt
from coordination.transactions.core.results import Returned
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchWork,
    TransactionStatus,
    Vote,
)
from coordination.transactions.stores.backends import identity, store
from coordination.transactions.stores.postgresql.rows import status_of


def committed_by_vote(
    work: BranchWork, *, has_signatures: bool, returned: Returned
) -> BranchBallot:
    """Return the yes vote of a branch that has already committed its work.

    The vote also marks the branch as finished, unless `has_signatures` says that the branch still
    has Celery tasks from `ctx.after_commit()` to send.
    """
    actual = None if has_signatures else ActualOutcome.COMMITTED
    return BranchBallot(
        seq=work.seq, vote=Vote.YES, actual=actual, after_commit=has_signatures, returned=returned
    )


def start_commit(attempt: XaAttempt, others: Sequence[BranchBallot]) -> StatementBatch:
    """Start the commit that decides the transaction, without waiting for the reply.

    One round trip inserts the row that proves this branch's commit (its witness row), records all
    votes and runs COMMIT.
    """
    ballot = committed_by_vote(
        attempt.work,
        has_signatures=bool(attempt.context.signatures),
        returned=attempt.context._returned,
    )
    vote = store().vote_statement(
        attempt.work.gid, (*others, ballot), must_decide=True, by=identity()
    )
    hit("branch.commit.before")
    return attempt.start_seal(before=[vote])


def finish_commit(attempt: XaAttempt, request: StatementBatch) -> TransactionStatus | None:
    """Wait for the reply to `start_commit`, leave `atomic()` and return the transaction's status.

    Return None if the commit did not succeed. Either `attempt.refusal` then holds the reason for
    the branch's no vote, or `attempt.error` holds the reason why it cannot vote. The database
    rejects the commit if the transaction was already decided.
    """
    replies = attempt.finish_seal(database.wait_for(request))
    attempt.close()
    hit("branch.commit.after")
    if attempt.persisted:
        attempt.work.remember(attempt.context._returned)
        attempt.participant.notify_committed(attempt.work.args)
    return status_of(replies[0].rows) if attempt.persisted else None
