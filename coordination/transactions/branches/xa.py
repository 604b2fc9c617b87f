"""XA branches: run a participant's work as a PostgreSQL prepared transaction.

The prepared transaction is committed or rolled back once the outcome is known. Two cases need extra
care. First, PREPARE in a failed transaction returns ROLLBACK without an error, so the command tag
is checked. Second, a prepared transaction that no longer exists may have been committed or rolled
back. The witness row, which is inserted together with the branch's work, shows which.

Source: PostgreSQL manual, PREPARE TRANSACTION and COMMIT PREPARED.
"""

import re

from coordination.connections import sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db import database
from coordination.connections.django_db.database import (
    UNREACHABLE,
    Statement,
    StatementBatch,
    StatementError,
)
from coordination.connections.django_db.pipeline import REACH_TABLES
from coordination.failpoints import hit
from coordination.transactions.branches import result_rows, role_ownership, witness_rows
from coordination.transactions.branches.xa_attempt import PREPARED, XaAttempt
from coordination.transactions.core.types import (
    DEADLINE_REASON,
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Outcome,
    Vote,
)
from coordination.transactions.errors import BranchBusy, InDoubt, NoVoteReason
from coordination.transactions.participants.registry import Participant

LITERAL = re.compile(r"cc:[a-z0-9_-]{1,64}:[0-9]{1,5}(?::[0-9]{1,5}:[0-9]{1,7})?")


def prepare(work: BranchWork, participant: Participant) -> BranchBallot:
    """Run the participant's function, prepare its database transaction and return the vote.

    Idempotent: a repeated call gets the stored vote. Raises BranchBusy if another attempt is
    running, and InDoubt if a reply was lost.
    """
    if work.remaining_ms <= 0 and work.form is not Form.FORWARD:
        return _vote_after_deadline(work)
    attempt = XaAttempt(work, participant)
    try:
        attempt.begin_and_run()
        return prepare_and_vote(attempt)
    finally:
        attempt.close()  # SystemExit or KeyboardInterrupt may have interrupted the body


def prepare_and_vote(attempt: XaAttempt) -> BranchBallot:
    """Run PREPARE TRANSACTION unless the attempt has failed, and return the branch's vote.

    Raises the same errors as `prepare`.
    """
    if attempt.can_persist:
        read_prepare_reply(attempt, database.wait_for(start_prepare(attempt)))
    attempt.close()
    return vote_of(attempt)


def start_prepare(attempt: XaAttempt) -> StatementBatch:
    """Start preparing the branch's database transaction, without waiting for the reply.

    One round trip inserts the row that will prove the branch's commit (its witness row) and runs
    PREPARE TRANSACTION.
    """
    hit("branch.prepare.before")
    copies = []
    if "value" in (returned := attempt.context._returned):
        copies.append(result_rows.save(attempt.work, returned, op=result_rows.COPY))
    return attempt.start_seal(prepare_as=attempt.branch_gid, after=copies)


def read_prepare_reply(attempt: XaAttempt, request: StatementBatch) -> None:
    """Read the reply to the PREPARE TRANSACTION that `start_prepare` sent.

    The result is stored on `attempt`. If PostgreSQL rolled back instead of preparing, the branch
    votes no.
    """
    attempt.finish_seal(request)
    if attempt.persisted:
        hit("branch.prepare.after")


def vote_of(attempt: XaAttempt) -> BranchBallot:
    """Return the branch's vote after its prepare attempt has finished, or raise the attempt's error
    (BranchBusy or InDoubt).
    """
    if attempt.error is not None:
        raise attempt.error
    if attempt.prior_state is not None:
        return vote_from_prior_state(attempt.work, attempt.prior_state)
    if attempt.refusal is not None:
        return _no_vote(attempt.work, attempt.refusal)
    seq, joined = attempt.work.seq, attempt.context.joined
    returned = attempt.context._returned
    if not attempt.wrote:
        return BranchBallot(
            seq=seq,
            vote=Vote.READ_ONLY,
            actual=ActualOutcome.READ_ONLY,
            enlisted=joined,
            returned=returned,
        )
    has_signatures = bool(attempt.context.signatures)
    return BranchBallot(
        seq=seq, vote=Vote.YES, after_commit=has_signatures, enlisted=joined, returned=returned
    )


def _no_vote(work: BranchWork, refusal: NoVoteReason) -> BranchBallot:
    """Build the no vote of a branch whose work was not prepared.

    The vote normally reports the branch as aborted. If the participant's code ran its own COMMIT,
    the vote reports HEURISTIC_COMMIT: the work is committed although the transaction aborts.
    """
    actual = (
        ActualOutcome.HEURISTIC_COMMIT if refusal.committed_by_itself else ActualOutcome.ABORTED
    )
    raised = work.note_refusal(refusal.exception)
    return BranchBallot(
        seq=work.seq, vote=Vote.NO, actual=actual, reason=refusal.reason, returned=raised
    )


def vote_from_prior_state(work: BranchWork, kind: str) -> BranchBallot:
    """Return the vote of a branch that an earlier attempt already prepared, committed or aborted.

    The vote is no if the branch was aborted (`kind` is TOMBSTONE), and otherwise yes. Raises
    InDoubt if the branch is prepared but its replication to the synchronous standbys cannot be
    confirmed, because a failover could then lose it.
    """
    if kind == witness_rows.TOMBSTONE:
        return BranchBallot(
            seq=work.seq,
            vote=Vote.NO,
            actual=ActualOutcome.ABORTED,
            reason="it was already aborted",
        )
    if kind == PREPARED:
        witness_rows.wait_for_standbys(work.using)
    # An earlier attempt prepared or committed and its vote was lost. It may have stored signatures.
    return BranchBallot(
        seq=work.seq, vote=Vote.YES, after_commit=True, returned=result_rows.read(work)
    )


def _vote_after_deadline(work: BranchWork) -> BranchBallot:
    """Return a branch's vote when the transaction's deadline has passed before this attempt.

    The vote is yes only if an earlier attempt has already prepared the branch.
    """
    if witness_rows.is_prepared(work.using, work.branch_gid):
        return vote_from_prior_state(work, PREPARED)
    return BranchBallot(
        seq=work.seq,
        vote=Vote.NO,
        reason=DEADLINE_REASON,
    )


def finish(work: BranchWork, outcome: Outcome) -> BranchResult:
    """Commit or roll back the branch's prepared transaction, and return how the branch finished.

    If the prepared transaction no longer exists, the branch's witness row shows whether it
    committed, because that row was inserted in the same transaction. Raises InDoubt or BranchBusy
    if the result cannot be known yet.
    """
    request = start_finish(work, outcome)
    database.wait(request)
    return read_finish_reply(work, outcome, request)


def start_finish(work: BranchWork, outcome: Outcome) -> StatementBatch:
    """Send COMMIT PREPARED or ROLLBACK PREPARED without waiting for the reply."""
    statements = [_finish_statement(work, outcome)]
    if outcome is Outcome.COMMITTED:  # a rollback is flushed with its tombstone
        statements += [Statement(f"SELECT {REACH_TABLES}"), witness_rows.FLUSH_IF_ASYNCHRONOUS]
    return database.start(work.using, *statements)


def _finish_statement(work: BranchWork, outcome: Outcome) -> Statement:
    command = "COMMIT" if outcome is Outcome.COMMITTED else "ROLLBACK"
    return Statement(f"{command} PREPARED {literal(work.branch_gid)}")


def read_finish_reply(work: BranchWork, outcome: Outcome, request: StatementBatch) -> BranchResult:
    """Read the reply to COMMIT PREPARED or ROLLBACK PREPARED, and return how the branch finished.

    `request` comes from `start_finish`. After a rollback, a tombstone row is written so that a late
    message cannot prepare the branch again. Raises InDoubt or BranchBusy if the result cannot be
    known yet.
    """
    gid = work.branch_gid
    try:
        if sqlstate_of(request.error) == sqlstates.INSUFFICIENT_PRIVILEGE:
            request = role_ownership.finish_as_owner(
                work.using, gid, _finish_statement(work, outcome)
            )
            database.run(work.using, witness_rows.FLUSH_IF_ASYNCHRONOUS)
        request.replies()
    except StatementError as error:
        if error.sqlstate == sqlstates.NOT_IN_PREREQUISITE_STATE:
            raise BranchBusy.of(gid) from error
        if error.sqlstate != sqlstates.UNDEFINED_OBJECT:
            raise InDoubt(str(error)) from error
        return _result_from_witness(work, gid, outcome)
    except UNREACHABLE as error:
        raise InDoubt(str(error)) from error
    if outcome is Outcome.ABORTED:
        # Without a tombstone, a late message could prepare the branch again after the abort.
        witness_rows.write_tombstone(work.using, gid)
    return BranchResult(seq=work.seq, actual=ActualOutcome(outcome.value))


def _result_from_witness(work: BranchWork, gid: str, outcome: Outcome) -> BranchResult:
    if outcome is Outcome.COMMITTED:
        if witness_rows.is_committed_durably(work.using, gid):
            return BranchResult(seq=work.seq, actual=ActualOutcome.COMMITTED)
        return BranchResult(
            seq=work.seq,
            actual=ActualOutcome.HEURISTIC_ROLLBACK,
            reason="the participant's prepared transaction is gone and its witness row is missing: "
            "it was rolled back outside Concord",
        )
    if witness_rows.write_tombstone(work.using, gid) == witness_rows.TOMBSTONE:
        return BranchResult(seq=work.seq, actual=ActualOutcome.ABORTED)
    return BranchResult(
        seq=work.seq,
        actual=ActualOutcome.HEURISTIC_COMMIT,
        reason="the participant's witness row is visible: its prepared transaction was committed "
        "outside Concord",
    )


def literal(gid: str) -> str:
    """Quote a branch's id as an SQL literal, because COMMIT PREPARED takes no parameters."""
    if LITERAL.fullmatch(gid) is None:
        raise ValueError(f"{gid!r} is not the id of a transaction's branch")
    return f"'{gid}'"
