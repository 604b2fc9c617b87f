"""Prepare or commit the open transactions of a block, whose work is already done."""

from collections.abc import Sequence

import django.db

from coordination.connections.django_db import lost_sessions, patches
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import is_connection_error
from coordination.failpoints import hit
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.branches import idempotency_barrier, tcc
from coordination.transactions.branches.idempotency_barrier import CONFIRM, TRY
from coordination.transactions.branches.xa_attempt import (
    MustRollBack,
    XaAttempt,
    cause_of,
    describe_error,
)
from coordination.transactions.core.branch_names import BLOCK_MARK, MESSAGES_MARK
from coordination.transactions.core.types import BranchBallot, BranchWork, Vote
from coordination.transactions.errors import violated_constraint
from coordination.transactions.participants.registry import lookup

# If the branch was aborted before this lock, its tombstone rejects the witness.
_LOCK_BRANCH = f"""
SELECT set_config('lock_timeout', %(limit)s, true),
    set_config('idle_in_transaction_session_timeout', %(idle)s, true),
    {lost_sessions.MARK_TRANSACTION}, set_config('concord.branch', %(attempt)s, true),
    pg_advisory_xact_lock(hashtextextended(%(gid)s, 0)),
    pg_advisory_xact_lock(hashtextextended(%(gid)s, {BLOCK_MARK}))"""
_MARK_MESSAGES = f", pg_advisory_xact_lock(hashtextextended(%(gid)s, {MESSAGES_MARK}))"


class AdoptedAttempt(XaAttempt):
    """The only attempt at an XA branch that has a block's writes."""

    is_written = True

    def __init__(self, work: BranchWork, member: BlockDatabase) -> None:
        super().__init__(work, lookup(work.participant))
        self._member = member

    def open(self) -> bool:
        """Take over the block's `atomic()`."""
        self._member.resume()
        self.adopt(self._member.end_transaction)
        return True

    def enter(self) -> None:
        """Do nothing: the branch is locked in the round trip of its seal."""

    def run(self) -> None:
        """Note that the block's code has run."""
        self.ran = True

    def before_seal(self) -> Sequence[Statement]:
        self._member.may_be_durable = True
        limit, idle = self.timeouts()
        params = {
            "gid": self.branch_gid,
            "attempt": self.attempt_id,
            "limit": limit,
            "idle": idle,
        }
        if self._member.has_messages:
            return [Statement(_LOCK_BRANCH + _MARK_MESSAGES, params)]
        return [Statement(_LOCK_BRANCH, params)]

    def handle_failure(self, error: Exception) -> None:
        # A tombstone shows that the transaction was aborted, for a reason of its own.
        if violated_constraint(error) != "concord_witness_pkey":
            self._member.refusal = cause_of(self.work, error)
        super().handle_failure(error)

    def report_failure(self, error: Exception) -> None:
        # The block raises its refusal as `atomic()` would, and its caller may simply retry.
        if self._member.refusal is None:
            super().report_failure(error)


def commit_last_resource(work: BranchWork, member: BlockDatabase) -> BranchBallot:
    """Commit the database that cannot prepare, with its barrier row, and return its vote.

    Raises BranchBusy or InDoubt if the result of the commit is unknown.
    """
    ballot: BranchBallot = patches.run_unlogged(
        member.connection, _commit_with_barrier, work, member
    )
    return ballot


def _commit_with_barrier(work: BranchWork, member: BlockDatabase) -> BranchBallot:
    member.resume()
    limit_ms = max(1, work.remaining_ms)
    try:
        with statement_deadline(work.using):
            rows = idempotency_barrier.lock_branch(
                work.using,
                work.branch_gid,
                lock_ms=limit_ms,
                statement_ms=limit_ms,
                idle_ms=limit_ms,
            )
            if work.remaining_ms <= 0 or not rows.insert(TRY, TRY):
                raise MustRollBack("the deadline passed before the block could commit")
            rows.insert(CONFIRM, CONFIRM)  # shows the outcome if the coordinator loses its rows
            hit("branch.commit.before")
            member.may_be_durable = True
            member.end_transaction()
    except django.db.Error as error:
        member.discard()
        if not isinstance(error, MustRollBack) and not is_connection_error(error):
            member.refusal = error
        return tcc.abort_unless_reserved(work, describe_error(error), lookup(work.participant))
    hit("branch.commit.after")
    return BranchBallot(seq=work.seq, vote=Vote.YES)
