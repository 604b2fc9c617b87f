"""Find what blocks a branch in its database, and what a prepared branch blocks there.

PostgreSQL lists the locks of a prepared transaction without a pid, under a virtual transaction id
that varies with the version and with restarts. The query takes that id from the lock on the
transaction's own xid. Among a session's blockers, a prepared transaction appears as pid 0.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.security.redaction import redact_text
from coordination.transactions.branches import lock_holders
from coordination.transactions.diagnostics.explanation import BlockedSession, BlockingBranch

logger = logging.getLogger(__name__)

DEADLINE_MS = 2_000
# Call `pg_blocking_pids` only for waiting sessions, because it locks the whole lock table.
# Only the first waiter for a row waits for the branch itself. The others queue behind that one.
BLOCKED_SESSIONS = """
WITH RECURSIVE prepared AS (
    SELECT x.gid, x.prepared, x.transaction AS xid, o.virtualtransaction AS holder
    FROM pg_prepared_xacts x LEFT JOIN pg_locks o ON o.locktype = 'transactionid'
        AND o.transactionid = x.transaction AND o.mode = 'ExclusiveLock' AND o.pid IS NULL
    WHERE x.database = current_database() AND x.gid = ANY(%s::text[])
), held AS MATERIALIZED (
    SELECT p.gid, h.* FROM prepared p
    JOIN pg_locks h ON h.virtualtransaction = p.holder AND h.pid IS NULL AND h.granted
), waits AS MATERIALIZED (
    SELECT w.*, pg_blocking_pids(w.pid) AS blockers FROM pg_locks w WHERE NOT w.granted
), queued AS (
    SELECT h.gid, w.pid
    FROM held h JOIN waits w ON 0 = ANY (w.blockers) AND w.locktype = h.locktype
        AND (w.database, w.relation, w.page, w.tuple, w.transactionid, w.classid, w.objid)
            IS NOT DISTINCT FROM
            (h.database, h.relation, h.page, h.tuple, h.transactionid, h.classid, h.objid)
    UNION
    SELECT q.gid, w.pid FROM queued q JOIN waits w ON q.pid = ANY (w.blockers)
), held_up AS (
    SELECT q.gid, w.pid,
        extract(epoch FROM clock_timestamp() - coalesce(w.waitstart, clock_timestamp()))::float8
            AS waited_s, left(coalesce(a.query, ''), 120) AS query
    FROM queued q JOIN waits w ON w.pid = q.pid LEFT JOIN pg_stat_activity a ON a.pid = w.pid
)
SELECT p.gid, extract(epoch FROM clock_timestamp() - p.prepared)::float8, age(p.xid),
    (SELECT count(*) FROM held h WHERE h.gid = p.gid),
    (SELECT coalesce(array_agg(DISTINCT c.relname::text), '{}') FROM held h
        JOIN pg_class c ON c.oid = h.relation AND c.relkind IN ('r', 'p')
        WHERE h.gid = p.gid AND c.relname NOT LIKE 'concord\\_%%'
            AND c.relnamespace <> 'pg_catalog'::regnamespace),
    (SELECT coalesce(array_agg(s.pid ORDER BY s.waited_s DESC), '{}') FROM held_up s
        WHERE s.gid = p.gid),
    (SELECT coalesce(array_agg(s.waited_s ORDER BY s.waited_s DESC), '{}') FROM held_up s
        WHERE s.gid = p.gid),
    (SELECT coalesce(array_agg(s.query ORDER BY s.waited_s DESC), '{}') FROM held_up s
        WHERE s.gid = p.gid)
FROM prepared p ORDER BY p.prepared
"""


def read(using: str, branch_gids: Sequence[str]) -> list[BlockingBranch]:
    """Return the locks and blocked sessions of each given branch that is prepared in `using`.

    Return [] if the query fails.
    """
    params = (list(branch_gids),)
    try:
        rows = database.rows(using, BLOCKED_SESSIONS, params, deadline_ms=DEADLINE_MS)
    except (StatementError, *UNREACHABLE) as error:
        logger.warning("Cannot inspect the prepared transactions in database %s: %s", using, error)
        return []
    return [
        BlockingBranch(
            branch_gid=gid,
            using=using,
            prepared_s=prepared_s,
            transactions=age,
            locks=locks,
            tables=tuple(tables),
            sessions=tuple(
                BlockedSession(pid=pid, waited_s=waited_s, query=redact_text(query))
                for pid, waited_s, query in zip(pids, waits, queries, strict=True)
            ),
        )
        for gid, prepared_s, age, locks, tables, pids, waits, queries in rows
    ]


def read_holders(using: str, errors: Mapping[str, str]) -> list[lock_holders.LockHolder]:
    """Return what blocks some branches, given the last error of each by its branch gid.

    Between two attempts, that is the holder in the error, if its transaction is still open. Return
    [] if the query fails.
    """
    noted = [lock_holders.noted_holder(error) for error in errors.values()]
    params = (list(errors), noted)
    try:
        rows = database.rows(using, lock_holders.SQL, params, deadline_ms=DEADLINE_MS)
    except (StatementError, *UNREACHABLE) as error:
        logger.warning("Cannot inspect the locks in database %s: %s", using, error)
        return []
    return [lock_holders.LockHolder(*row) for row in rows]
