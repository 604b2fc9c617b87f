"""One-phase commit: a transaction's only branch commits directly, without a PREPARE.

That commit is the decision. A witness row, inserted in the same commit, proves that it happened,
and the outcome is copied to the coordinator's database afterwards. Until the branch reports its
vote, only its own database knows the outcome. The coordinator therefore rejects an abort during
that time, and the sweeper has to query the branch.
"""

from coordination.connections.django_db import database
from coordination.failpoints import hit
from coordination.transactions.branches import result_rows, witness_rows, xa
from coordination.transactions.branches.last_agent import committed_by_vote
from coordination.transactions.branches.xa_attempt import PREPARED, XaAttempt
from coordination.transactions.core.types import ActualOutcome, BranchBallot, BranchWork, Vote
from coordination.transactions.participants.registry import Participant

DEADLINE_REASON = "the deadline passed before the participant could commit"


def prepare(work: BranchWork, participant: Participant) -> BranchBallot:
    """Run the participant's function and commit its work, or return an earlier attempt's vote.

    Raises BranchBusy if another attempt is running, and InDoubt if the commit's reply was lost.
    """
    if work.remaining_ms <= 0:
        return abort_unless_committed(work, DEADLINE_REASON)
    attempt = XaAttempt(work, participant)
    try:
        attempt.begin_and_run()
        return _commit_and_vote(attempt)
    finally:
        attempt.close()  # SystemExit or KeyboardInterrupt may have interrupted the body


def _commit_and_vote(attempt: XaAttempt) -> BranchBallot:
    """Commit the participant's work unless the attempt has failed, and return the branch's vote."""
    work = attempt.work
    if attempt.context.joined is not None or attempt.prior_state == PREPARED:
        return xa.prepare_and_vote(attempt)  # the body enlisted more branches, which may vote no
    if attempt.can_persist:
        hit("branch.commit.before")
        attempt.finish_seal(database.wait_for(attempt.start_seal()))
        hit("branch.commit.after")
    attempt.close()
    if attempt.persisted:
        attempt.participant.notify_committed(work.args)
        return committed_by_vote(
            work,
            has_signatures=bool(attempt.context.signatures),
            returned=attempt.context._returned,
        )
    if attempt.prior_state is not None:
        return _vote_from_witness(work, attempt.prior_state, "it was already aborted")
    ballot = xa.vote_of(attempt)
    if ballot.actual is ActualOutcome.ABORTED:
        # Without a tombstone, a redelivered message could commit the work that this vote aborts.
        final = abort_unless_committed(work, ballot.reason)
        return ballot if final.vote is Vote.NO else final
    return ballot


def abort_unless_committed(work: BranchWork, reason: str) -> BranchBallot:
    """Abort a transaction's only branch unless it has already committed, and return its vote.

    The vote is yes if the branch has committed. Otherwise it is no, and a tombstone row is written
    that stops the branch from ever committing. Raises BranchBusy while an attempt is running.
    """
    return _vote_from_witness(
        work, witness_rows.write_tombstone(work.using, work.branch_gid), reason
    )


def _vote_from_witness(work: BranchWork, kind: str, reason: str) -> BranchBallot:
    if kind == witness_rows.COMMITTED:
        # Committed by an attempt whose vote was lost. It may have stored after-commit signatures.
        return committed_by_vote(work, has_signatures=True, returned=result_rows.read(work) or {})
    return BranchBallot(seq=work.seq, vote=Vote.NO, actual=ActualOutcome.ABORTED, reason=reason)
