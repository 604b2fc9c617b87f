"""A body that waits in vain: for a server that is dead, or for a row of its own transaction.

PostgreSQL sees no deadlock where another branch keeps a row locked until the decision: what is
prepared waits for nobody that it knows. So the thread that waits has a look from a second
connection, and has its own statement cancelled.
"""

from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from django.db import DatabaseError, InterfaceError, connections

from coordination.connections import database
from coordination.connections.database import Statement
from coordination.connections.deadlines import limited
from coordination.connections.renewing import without_pool
from coordination.kernel.gids import parse_branch_gid
from coordination.transactions.context import Context
from coordination.transactions.coordinator import store
from coordination.transactions.types import Form, Work

SERVER_MS = 1_000
"""What is left to PostgreSQL to cut off a statement itself, before it is taken for dead."""
LOOK_S = 2
"""For a connection, and for the answer: it holds up who may have his row by now."""

# The advisory lock of the branch tells its session. Who is not the first to want a row waits for a
# lock on the row, and only the first for who has changed it.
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

WAITED_TOO_LONG = ("57014", "55P03")
"""What PostgreSQL says of a statement at its timeout, or at that for locks."""
ANOTHER_IS_PREPARED = """
SELECT EXISTS (SELECT FROM pg_prepared_xacts
               WHERE starts_with(gid, %s) AND database = current_database())"""
ADVICE = "let one participant make all changes of a row"


def guard(work: Work, context: Context, limit_ms: int) -> AbstractContextManager[None]:
    """See that no statement of this block waits in vain, nor longer than `limit_ms`."""
    # Before the decision others of its transaction may stay prepared, if there are any.
    beside = context.remaining_ms is not None and work.form is not Form.ONE_PHASE
    look = partial(_look, work, context) if beside else None
    return limited(connections[work.using], (limit_ms + SERVER_MS) / 1000, look)


def _look(work: Work, context: Context) -> None:
    """Cancel the statement if it waits for another branch of its transaction, and say which."""
    others = f"cc:{work.gid}:"
    # First what costs little: to look at all locks of a server does not.
    if _asked(work.using, ANOTHER_IS_PREPARED, others) != (True,):
        return
    found = _asked(work.using, CANCEL, work.branch_gid, others)
    holder = parse_branch_gid(found[0]) if found else None
    if holder is not None:
        name = f"branch {holder[1]} of the same transaction"
        if row := _asked(store().using, PARTICIPANT, *holder):  # a peer does not reach them
            name = f"{row[0]}, {name},"
        context.refusal = (
            f"it waited for a row that {name} keeps locked until the decision: {ADVICE}"
        )


def _asked(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    """A row, by another connection than this thread's; None also where there is no answer."""
    connection = without_pool(using)
    if connection.vendor != "postgresql":  # as the database of a peer that coordinates nothing
        return None
    connection.settings_dict["OPTIONS"]["connect_timeout"] = LOOK_S
    try:
        with limited(connection, LOOK_S), connection.cursor() as cursor:
            cursor.execute(sql, params)
            row: tuple[Any, ...] | None = cursor.fetchone()
            return row
    except (DatabaseError, InterfaceError):
        return None  # the deadline ends it
    finally:
        connection.close()


def afterthought(work: Work, error: Exception) -> str:
    """What to add to the error of a body that may have waited for its own transaction after all."""
    refused = error.__cause__ if error.__cause__ is not None else error
    if getattr(refused, "sqlstate", None) not in WAITED_TOO_LONG:
        return ""
    others = Statement(ANOTHER_IS_PREPARED, (f"cc:{work.gid}:",))
    if not database.run(work.using, others)[0].rows[0][0]:
        return ""
    return (
        ". Another branch of this transaction keeps what it has changed in the same database "
        f"locked until the decision: {ADVICE}"
    )
