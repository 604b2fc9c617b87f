"""Stop a participant's SQL statement from hanging on a dead server or on a self-deadlock.

In a self-deadlock, the statement waits for a row that another branch of the same distributed
transaction has locked. That branch keeps the lock until the decision, and the decision needs the
waiting branch's vote. PostgreSQL cannot detect this, because it does not know that the two branches
are related. The waiting thread therefore inspects the locks from a second connection, and cancels
its own statement. Before any other wait for a lock times out, the thread notes the lock's holder.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import django.db
from django.db import DatabaseError, connections
from django.utils import translation

from coordination.connections import sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import CANCEL_S, custom_deadline
from coordination.connections.django_db.lifecycle import without_pool
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.runtime import clock, deadlines
from coordination.transactions.branches import lock_holders
from coordination.transactions.core.types import BranchWork, Form
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.backends import store

SERVER_GRACE_MS = 1_000
"""How long past a statement's timeout to wait for PostgreSQL's own timeout error.

If there is still no reply, the server counts as dead.
"""
CHECK_TIMEOUT_S = 2
"""The timeout for connecting and querying when a second connection checks for a deadlock.

It is short because the check blocks the participant, which may have acquired its row lock in the
meantime.
"""
HOLDER_AFTER_S = 3.0
"""How long a step runs before it looks up what blocks it, unless its time limit is near."""

# The branch's advisory lock identifies its session. The first session that wants a row waits for
# the transaction that changed it; later sessions wait for the first one's tuple lock.
CANCEL = """
WITH locks AS MATERIALIZED (SELECT * FROM pg_locks), waits AS (
    SELECT w.* FROM locks own JOIN locks w ON w.pid = own.pid AND NOT w.granted
    WHERE own.locktype = 'advisory' AND own.objsubid = 1 AND own.granted
    AND (own.classid::bigint << 32 | own.objid::bigint) = hashtextextended(%s, 0)
), writers AS (
    SELECT pid, transactionid FROM waits
    UNION ALL
    SELECT w.pid, behind.transactionid FROM waits w
    JOIN locks first ON w.locktype = 'tuple' AND first.locktype = 'tuple' AND first.granted
        AND (first.relation, first.page, first.tuple) = (w.relation, w.page, w.tuple)
    JOIN locks behind ON behind.pid = first.pid AND NOT behind.granted
)
SELECT x.gid, pg_cancel_backend(w.pid)
FROM writers w JOIN pg_prepared_xacts x ON x.transaction = w.transactionid
WHERE starts_with(x.gid, %s)"""
PARTICIPANT = "SELECT participant FROM concord_branch WHERE transaction_id = %s AND seq = %s"

SIBLING_IS_PREPARED = """
SELECT EXISTS (SELECT FROM pg_prepared_xacts
               WHERE starts_with(gid, %s) AND database = current_database())"""
ADVICE = "let one participant make all changes to a row"


@contextmanager
def guard(work: BranchWork, context: Context, limit_ms: int) -> Iterator[None]:
    """Keep a participant's SQL statements from hanging.

    Inside the block, the server counts as dead if a statement takes longer than `limit_ms` plus a
    grace period. A statement is cancelled at the caller's deadline. Before the transaction is
    decided, it is also cancelled at the transaction's deadline, or if it waits for a lock that
    another branch of the same transaction holds.
    """
    remaining_s = math.inf if context.remaining is None else context.remaining
    # PostgreSQL's own timeout comes first, if it can, because its error is clearer.
    until = deadlines.cap(clock.monotonic() + remaining_s + 2 * CANCEL_S)
    # Sibling branches can stay prepared only before the decision.
    may_have_siblings = context.remaining_ms is not None and work.form is not Form.ONE_PHASE
    notes: list[str] = []

    def check() -> None:
        if may_have_siblings:
            deadlines.run(partial(_cancel_if_deadlocked, work, context), until=until)
        now = clock.monotonic()
        if now - context.started >= min(HOLDER_AFTER_S, (until - context.started) / 4):
            notes[:] = (
                deadlines.run(partial(_holder_notes, work), until=min(until, now + 1)) or notes
            )

    limit_s = (limit_ms + SERVER_GRACE_MS) / 1000
    try:
        with custom_deadline(connections[work.using], limit_s, check, until=until):
            yield
    except DatabaseError as error:
        if notes and _is_timeout(error):
            error.add_note(notes[0])
        raise


def _holder_notes(work: BranchWork) -> list[str]:
    row = query_separately(work.using, lock_holders.SQL, [work.branch_gid], [""])
    with translation.override(None):
        return [lock_holders.LockHolder(*row).note] if row else []


def _is_timeout(error: Exception) -> bool:
    return sqlstate_of(error.__cause__ or error) in sqlstates.TIMEOUTS


def _cancel_if_deadlocked(work: BranchWork, context: Context) -> None:
    """Cancel the participant's SQL statement if it waits for a lock that another branch holds.

    Only branches of the same distributed transaction count. After cancelling, store a reason for
    the no vote, which names the other branch, in `context.refusal`.
    """
    sibling_prefix = f"cc:{work.gid}:"
    # Run the cheap query first: scanning all locks of a server is expensive.
    if query_separately(work.using, SIBLING_IS_PREPARED, sibling_prefix) != (True,):
        return
    cancelled = query_separately(work.using, CANCEL, work.branch_gid, sibling_prefix)
    holder = parse_branch_gid(cancelled[0]) if cancelled else None
    if holder is not None:
        name = f"branch {holder[1]} of the same transaction"
        # a peer cannot reach the coordinator's tables
        if row := query_separately(store().using, PARTICIPANT, *holder):
            name = f"{row[0]}, {name},"
        context.refusal = (
            f"the participant waited for a row that {name} keeps locked until the decision: "
            f"{ADVICE}"
        )


def query_separately(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    """Fetch one row on a separate connection. Return None if the query fails."""
    connection = without_pool(using)
    if connection.vendor != "postgresql":  # e.g. the database of a peer that only participates
        return None
    connection.settings_dict["OPTIONS"]["connect_timeout"] = CHECK_TIMEOUT_S
    try:
        with custom_deadline(connection, CHECK_TIMEOUT_S), connection.cursor() as cursor:
            cursor.execute(sql, params)
            row: tuple[Any, ...] | None = cursor.fetchone()
            return row
    except django.db.Error:
        return None  # the deadline will end the wait
    finally:
        connection.close()


def holder_hint(error: Exception) -> str:
    """Return the text to append to an error if `guard` saw what blocked the statement, or ""."""
    notes = getattr(error, "__notes__", ())
    return "".join(f". {note}" for note in notes if note.startswith(lock_holders.NOTE_PREFIX))


def timeout_hint(work: BranchWork, error: Exception) -> str:
    """Return the text to append to a timeout error: what held the lock, or may have. Else ""."""
    if not _is_timeout(error):
        return ""
    if (hint := holder_hint(error)) and work.gid not in hint:
        return hint
    params = (f"cc:{work.gid}:",)
    if not database.value(work.using, SIBLING_IS_PREPARED, params):
        return ""
    return (
        ". Another branch of this transaction keeps the rows it changed in the same database "
        f"locked until the decision: {ADVICE}"
    )
