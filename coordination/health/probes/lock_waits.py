"""Reads which sessions of a PostgreSQL database wait for its locks, and which may hold them."""

from collections.abc import Collection
from typing import Any, Final

from django.apps import apps

from coordination.connections.django_db.lost_sessions import STATEMENT_MARK
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.health.core.blockers import HoldingSession, WaitingSession
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.health.sql import sql_ms

WAITERS_MAX: Final = 100
"""Each waiter costs a call of `pg_blocking_pids()`, which pauses the server's lock manager."""
IS_WAITING: Final = "NOT granted AND locktype <> 'virtualxid' AND waitstart IS NOT NULL"
"""A condition on `pg_locks`. A concurrent index build waits for `virtualxid` locks."""

# Reads only catalogs, so no locked table blocks it. An ordinary role sees the locks of other roles'
# sessions, but not their queries or times. `pg_blocking_pids()` gives 0 for a prepared transaction.
# The first waiter for a row holds a tuple lock, and waits for the writer's transaction id.
_WAITS: Final = f"""
WITH locks AS MATERIALIZED (SELECT * FROM pg_locks),
sessions AS MATERIALIZED (SELECT * FROM pg_stat_activity WHERE datname = current_database()),
prepared AS MATERIALIZED (
    SELECT gid, owner, virtualtransaction, {sql_ms("clock_timestamp() - prepared")} AS age_ms
    FROM pg_prepared_xacts p JOIN locks ON transactionid = p.transaction AND pid IS NULL
    WHERE p.database = current_database()
), oldest AS (
    SELECT * FROM locks JOIN sessions USING (pid)
    WHERE {IS_WAITING} AND usesysid IS NOT NULL ORDER BY waitstart LIMIT {WAITERS_MAX}
), waiters AS (
    SELECT pid::text AS name, virtualtransaction AS transaction,
        pids::text[] || ARRAY(SELECT gid FROM prepared JOIN locks l USING (virtualtransaction)
            WHERE 0 = ANY(pids) AND l.pid IS NULL
                AND (l.locktype, l.relation, l.transactionid, l.classid, l.objid)
                IS NOT DISTINCT FROM (w.locktype, w.relation, w.transactionid, w.classid, w.objid)
        ) AS blockers,
        {sql_ms("clock_timestamp() - waitstart")} AS waited_ms,
        (SELECT relname FROM pg_class WHERE oid = coalesce(w.relation, (
            SELECT max(l.relation) FROM locks l WHERE l.pid = w.pid AND l.locktype = 'tuple'
        ))) AS "table",
        usename = session_user AS has_same_role,
        starts_with(query, '{STATEMENT_MARK}') AS is_marked,
        locktype = 'advisory' AND query !~* 'advisory_xact' AS may_be_standby
    FROM oldest w, pg_blocking_pids(pid) AS pids
),
holders(name, transaction, is_prepared, in_transaction, "user", application, age_ms, idle_ms) AS (
    SELECT s.pid::text, coalesce(virtualxid, concat(s.pid, ' ', state_change)), false,
        virtualxid IS NOT NULL, usename, application_name,
        {sql_ms("clock_timestamp() - coalesce(xact_start, state_change)")},
        CASE WHEN state = 'active' THEN 0 ELSE {sql_ms("clock_timestamp() - state_change")} END
    FROM sessions s LEFT JOIN locks l ON l.pid = s.pid AND virtualxid = virtualtransaction
    UNION ALL SELECT gid, gid, true, true, owner, NULL, age_ms, age_ms FROM prepared
)
SELECT json_build_object(
    'waiters', ARRAY(SELECT to_json(waiters) FROM waiters),
    'holders', ARRAY(SELECT to_json(holders) FROM holders))"""  # noqa: S608 - only constants


def read_lock_waits(pool: PostgreSQLPool) -> tuple[list[WaitingSession], list[HoldingSession]]:
    """Return the database's oldest waiters, and all its sessions and prepared transactions."""
    sample = pool.value(_WAITS, deadline_ms=DEADLINE_MS)
    tables = {model._meta.db_table for model in apps.get_models(include_auto_created=True)}
    waiters = [_to_waiter(row, tables) for row in sample["waiters"]]
    holders = [HoldingSession(**row) for row in sample["holders"]]
    return waiters, holders


def _to_waiter(row: dict[str, Any], project_tables: Collection[str]) -> WaitingSession:
    table = row["table"] or ""
    is_concords = bool(row["is_marked"] or table.startswith("concord_"))
    return WaitingSession(
        name=row["name"],
        transaction=row["transaction"],
        blockers=row["blockers"],
        waited_ms=row["waited_ms"],
        table=row["table"],
        # The project's web processes may have a role of their own.
        is_projects=is_concords or row["has_same_role"] or table in project_tables,
        is_concords=is_concords,
        may_be_standby=row["may_be_standby"] and not is_concords,
    )
