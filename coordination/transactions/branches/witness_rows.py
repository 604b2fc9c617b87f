"""Witness rows prove, in the participant's PostgreSQL database, whether a branch committed.

A branch inserts its witness row in the same database transaction as its work, so the row exists
only if that work committed. An aborted branch gets a tombstone row instead.

Every attempt to run a branch takes the branch's advisory lock. The lock lasts until the database
transaction ends, so a prepared transaction keeps it. A session that gets the lock therefore knows
that no attempt is running or prepared, and that it reads the final state of the witness row.
"""

from typing import Any

from coordination.connections.django_db import database
from coordination.connections.django_db.database import (
    UNREACHABLE,
    ConnectionLost,
    Statement,
    StatementError,
)
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.transactions.branches import result_rows
from coordination.transactions.errors import BranchBusy, InDoubt

COMMITTED, TOMBSTONE = "W", "A"

READ = "SELECT kind, after_commit FROM concord_witness WHERE branch_gid = %s"
PAYLOADS = f"""
SELECT (SELECT after_commit FROM concord_witness WHERE branch_gid = %s), ({result_rows.SELECT})
"""  # noqa: S608
IS_PREPARED = """
SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE gid = %s AND database = current_database())"""
WRITE_TOMBSTONE = f"""
INSERT INTO concord_witness (branch_gid, kind, at)
SELECT %s, 'A', clock_timestamp() WHERE pg_try_advisory_xact_lock(hashtextextended(%s, 0))
ON CONFLICT DO NOTHING RETURNING {MAKE_DURABLE}"""
FLUSH = Statement("SELECT concord_flush()")
FLUSH_IF_ASYNCHRONOUS = Statement("""
SELECT concord_flush() WHERE current_setting('synchronous_commit') = 'off'
    AND current_setting('synchronous_standby_names') <> ''
""")
"""The statement that follows COMMIT PREPARED, to wait for the standbys if that command did not.

COMMIT PREPARED always waits for the disk, but no setting can be changed for it alone.
"""


def read(using: str, branch_gid: str) -> str | None:
    """Return how the branch finished, according to the row that records this (its witness row).

    The result is COMMITTED, TOMBSTONE (aborted), or None if there is no row. `using` must not be a
    replica.
    """
    kind: str | None = database.value(using, READ, (branch_gid,))
    return kind


def is_committed_durably(using: str, branch_gid: str) -> bool:
    """Return whether the branch has committed, once the synchronous standbys have that commit."""
    witness, _ = database.run(using, Statement(READ, (branch_gid,)), FLUSH_IF_ASYNCHRONOUS)
    return bool(witness.rows) and witness.rows[0][0] == COMMITTED


def signatures_and_result(using: str, branch_gid: str) -> tuple[Any, ...]:
    """Return a committed branch's `ctx.after_commit()` signatures and its result, as stored."""
    return database.rows(using, PAYLOADS, (branch_gid, branch_gid))[0]


def is_prepared(using: str, branch_gid: str) -> bool:
    """Return whether the branch is prepared in this database."""
    exists: bool = database.value(using, IS_PREPARED, (branch_gid,))
    return exists


def wait_for_standbys(using: str) -> None:
    """Wait until the synchronous standbys have every branch that is prepared in this database.

    PostgreSQL lists a branch as prepared even before the standbys have received it. This function
    commits a dummy write, because a commit waits until the standbys have all earlier WAL. Raises
    InDoubt if that commit fails.
    """
    try:
        database.run(using, FLUSH)
    except (StatementError, *UNREACHABLE) as error:
        raise InDoubt(str(error)) from error


def write_tombstone(using: str, branch_gid: str) -> str:
    """Write a tombstone row that marks the branch as aborted and blocks later attempts.

    Return TOMBSTONE, or COMMITTED if the branch had already committed. Raises BranchBusy while an
    attempt is running or prepared.
    """
    statements = (
        Statement(WRITE_TOMBSTONE, (branch_gid, branch_gid)),
        Statement(READ, (branch_gid,)),
    )
    try:
        replies = database.run(using, *statements)
    except ConnectionLost:
        # Retry now (it is idempotent): a later attempt would find the tombstone, but would not know
        # why the branch aborted.
        replies = database.run(using, *statements)
    if not replies[1].rows:
        raise BranchBusy.of(branch_gid)
    kind: str = replies[1].rows[0][0]
    return kind
