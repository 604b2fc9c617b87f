"""Inspects one database for old outbox rows, missing grants, hanging work and old snapshots."""

# ruff: noqa: S608 - only constants are interpolated

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

from django.apps import apps
from django.db import DatabaseError, connections
from django.db.models import Count, Max, Min
from django.db.models.functions import Now

from coordination import conf
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.row_sql import TABLE as CELERY_TABLE
from coordination.connections import visits
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.introspection import has_table
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.health import thresholds
from coordination.health.causes import GRANT_CHECK_ID, SLOW_CHECK_ID, Cause
from coordination.health.core.blockers import SessionBlocker, follow_blockers
from coordination.health.core.deadlock_rules import parse_contended
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.probes.lock_waits import IS_WAITING, read_lock_waits
from coordination.health.probes.round_trips import confirm_round_trip_ms
from coordination.health.probes.unrecorded_locks import UnrecordedLocks, read_unrecorded_locks
from coordination.health.rules import database_problems, lock_problems, server_problems
from coordination.health.rules.database_problems import OutboxRows
from coordination.health.rules.hanging_problems import RoundTripWatch, blocked_sessions
from coordination.health.rules.vacuum_problems import DeadRows, VacuumWatch
from coordination.health.sql import sql_ago, sql_ms
from coordination.locks.core.wait_graph import ContendedResource
from coordination.queues.outbox.tables import OutboxMessage
from coordination.routers import CoordinationRouter
from coordination.runtime import clock
from coordination.transactions.core import branch_names

OUTBOX_ROWS_MAX: Final = 10_000
OLD_BRANCH_MS: Final = 1_000
OTHER_DATABASES_S: Final = 15.0
"""How often a database is inspected in which Concord has at most an outbox."""
_INBOX_OBJECTS: Final = frozenset({"concord_inbox", "concord_inbox_claim"})

# The audit log is meant to be closed to changes. An identity column needs no grant on its sequence.
_MISSING_GRANTS: Final = r"""
SELECT string_agg(p, ', '), CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, relname
FROM pg_class c, unnest(CASE WHEN relkind = 'S' THEN '{USAGE}'
    WHEN relname = 'concord_audit_entry' THEN '{SELECT,INSERT}'
    WHEN relname = 'concord_audit_head' THEN '{SELECT,INSERT,UPDATE}'
    ELSE '{SELECT,INSERT,UPDATE,DELETE}'::text[] END) AS p
WHERE relname LIKE 'concord\_%%' AND relkind IN ('r', 'p', 'v', 'S') AND NOT relispartition
    AND pg_table_is_visible(c.oid) AND NOT CASE WHEN relkind = 'S'
        THEN has_sequence_privilege(c.oid, p) OR EXISTS (SELECT FROM pg_depend
            WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'i' OFFSET 0)
        ELSE has_table_privilege(c.oid, p) END
GROUP BY relkind, relname
UNION SELECT 'EXECUTE', 'FUNCTION', proname FROM pg_proc
WHERE proname LIKE 'concord\_%%' AND prorettype <> 'trigger'::regtype
    AND NOT has_function_privilege(oid, 'EXECUTE') AND pg_function_is_visible(oid)
UNION SELECT 'USAGE', 'SCHEMA', relnamespace::regnamespace::name FROM pg_class
WHERE relname = 'concord_outbox' AND to_regclass('concord_outbox') IS NULL
    AND NOT has_schema_privilege(relnamespace, 'USAGE')"""

# Only tables that the project's calls change count, because the observer and the heartbeats also
# write while the project is idle. By default, autovacuum itself leaves a fifth of a table dead.
_DEAD_ROWS: Final = """
SELECT json_build_object('total', sum(greatest(0, dead)),
    'at_last_analyze', sum(greatest(0, dead - pg_stat_get_mod_since_analyze(relation))))
FROM unnest(ARRAY['queue_message', 'queue_tally', 'task', 'outbox', 'lock', 'lock_claim', 'counter',
        'optimistic', 'transaction', 'branch']) AS name,
    to_regclass('concord_' || name) AS relation,
    LATERAL (SELECT pg_stat_get_dead_tuples(relation) - pg_stat_get_live_tuples(relation) / 5)
        AS excess(dead)"""

# A snapshot holds back only its own database, but a transaction id holds back the whole server.
# Every later snapshot, also a standby's, starts at that id, so `rank` puts the id's owner first.
# A standby's session has no database. An ordinary role cannot see other roles' `xact_start`.
_OLDEST_HOLDER: Final = f"""
WITH sessions AS (
    SELECT *, {sql_ms("clock_timestamp() - xact_start")} AS age_ms FROM pg_stat_activity
    WHERE pid <> pg_backend_pid() AND usesysid IS NOT NULL AND leader_pid IS NULL
        AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
), holders(rank, kind, name, xid, "user", application, database, age_ms) AS (
    SELECT 0, 'session', pid::text, backend_xid, usename, application_name, datname, age_ms
    FROM sessions
    UNION ALL SELECT 0, 'prepared', gid, transaction, owner, NULL, database,
        {sql_ms("clock_timestamp() - prepared")}
    FROM pg_prepared_xacts
    UNION ALL SELECT 1, CASE WHEN datid IS NULL THEN 'standby' ELSE 'session' END, pid::text,
        backend_xmin, usename, application_name, datname, age_ms
    FROM sessions WHERE datid IS NULL OR datname = current_database()
    UNION ALL SELECT 1, 'slot', slot_name::text, xmin, NULL, NULL, database, NULL
    FROM pg_replication_slots
)
SELECT to_json(oldest) FROM (
    SELECT *, age(xid) AS transactions FROM holders WHERE xid IS NOT NULL
    ORDER BY transactions DESC, rank, age_ms DESC NULLS LAST, name LIMIT 1) AS oldest"""

# Reads only catalogs, so no locked table blocks it.
_CATALOGS: Final = f"""
WITH this AS (SELECT oid FROM pg_database WHERE datname = current_database()),
locks AS MATERIALIZED (SELECT * FROM pg_locks)
SELECT json_build_object(
    'role', current_user,
    'grants', (SELECT json_agg(json_build_array(p, kind, name) ORDER BY name)
        FROM ({_MISSING_GRANTS}) AS x(p, kind, name)),
    'has_waiters', EXISTS (SELECT FROM locks, pg_stat_get_activity(pid) AS session
        WHERE {IS_WAITING} AND session.datid = (TABLE this)),
    'dead_rows', ({_DEAD_ROWS}),
    'has_old_branches', EXISTS (SELECT FROM pg_prepared_xacts
        WHERE database = current_database() AND starts_with(gid, '{branch_names.PREFIX}')
            AND prepared < {sql_ago(OLD_BRANCH_MS)}),
    'prepared_max', current_setting('max_prepared_transactions')::int,
    'missing_block_tables', ARRAY(
        SELECT name FROM unnest(ARRAY['concord_barrier', 'concord_witness']) AS name
        WHERE to_regclass(name) IS NULL),
    'has_marks', to_regclass('concord_store_mark') IS NOT NULL,
    'has_outbox', has_table_privilege(to_regclass('concord_outbox'), 'SELECT')
        AND NOT current_setting('transaction_read_only')::bool
        AND NOT EXISTS (SELECT FROM locks WHERE relation = to_regclass('concord_outbox')
            AND database = (TABLE this) AND mode = 'AccessExclusiveLock'),
    'has_celery_pages', CASE WHEN NOT EXISTS (SELECT FROM locks WHERE database = (TABLE this)
            AND relation = to_regclass('{CELERY_TABLE}') AND mode = 'AccessExclusiveLock')
        THEN coalesce(pg_relation_size(to_regclass('{CELERY_TABLE}')), 0) > 0 END,
    'defaults', ARRAY(SELECT setrole || each FROM pg_db_role_setting, unnest(setconfig) AS each
        WHERE setdatabase IN (0, (TABLE this))
            AND starts_with(each, 'default_transaction_read_only=') ORDER BY 1))"""

_OUTBOX: Final = f"""
SELECT store, queue, count(*), {sql_ms("statement_timestamp() - min(created_at)")}, max(error)
FROM (SELECT * FROM concord_outbox ORDER BY id LIMIT {OUTBOX_ROWS_MAX}) AS o
WHERE created_at < {sql_ago(thresholds.OUTBOX_MS)} GROUP BY store, queue"""

# The last entry is a live one. An old snapshot keeps many dead entries of the earlier states.
_CELERY_ROW: Final = f"""
SELECT 1 FROM {CELERY_TABLE} WHERE node = %s ORDER BY state DESC, due_us DESC LIMIT 1"""


class DatabaseInspection(Inspection):
    """The inspection of one database."""

    def __init__(self, alias: str) -> None:
        super().__init__()
        self.alias = alias
        self.has_celery_rows: bool | None = None
        """Whether the table of CELERY_OUTBOX is in use. None if that is unknown."""


class PostgreSQLInspection(DatabaseInspection):
    """Inspects a PostgreSQL database with two statements, and more if they show a problem.

    Unless the settings name the database (`is_used`), only its outbox is inspected, and the grants
    on its inbox if an atomic handler uses that (`has_inbox`). Blocked sessions and slow round trips
    also count with such an inbox, or once blocks need the database (`is_needed`).
    """

    causes: frozenset[Cause] = frozenset(
        {
            Cause.OUTBOX_STALLED,
            Cause.GRANT_MISSING,
            Cause.SESSIONS_BLOCKED,
            Cause.DATABASE_SLOW,
            Cause.VACUUM_BLOCKED,
        }
    )

    def __init__(
        self,
        alias: str,
        pool: PostgreSQLPool,
        *,
        is_used: bool,
        has_inbox: bool = False,
        is_needed: Callable[[], object] = lambda: False,
    ) -> None:
        super().__init__(alias)
        self._pool = pool
        self._is_used = is_used
        self._is_needed = is_needed
        self.has_old_branches = False
        """Whether a branch of a block's commit has been prepared for `OLD_BRANCH_MS`."""
        self.prepared_max: int | None = None
        self.missing_block_tables: tuple[str, ...] = ()
        self._has_inbox = has_inbox
        self._blockers: Sequence[SessionBlocker] = ()
        self._are_blockers_stale = False
        """Whether the last sample failed. `_blockers` stays, so that their times carry on."""
        self._round_trips = RoundTripWatch(alias, visits.address_of(connections.settings[alias]))
        self._vacuum = VacuumWatch(alias)
        self._defaults: list[str] = []
        self._outbox: list[OutboxRows] = []
        self.denied: set[str] = set()
        """The names of the tables and other objects on which a grant is missing."""
        self._separate_stores = _separate_stores(alias)
        self._locks = UnrecordedLocks()
        if self._separate_stores:
            self.causes |= {Cause.LOCK_STUCK, Cause.DEADLOCK}
        if not is_used:
            self.every_s = OTHER_DATABASES_S

    @property
    def current_blockers(self) -> Sequence[SessionBlocker]:
        """The sessions that have kept others waiting for more than a moment, if they are known."""
        blockers = () if self._are_blockers_stale else self._blockers
        return [blocker for blocker in blockers if blocker.blocked_ms >= thresholds.PILED_WAIT_MS]

    @property
    def contended_locks(self) -> Sequence[ContendedResource]:
        """The locks of this database with a long wait, unless the observer records them."""
        return [parse_contended(lock) for lock in self._locks.contended]

    def _find(self) -> Iterator[RawProblem]:
        started_at = clock.monotonic()
        try:
            row = self._pool.value(_CATALOGS, deadline_ms=DEADLINE_MS)
            statement_ms = round((clock.monotonic() - started_at) * 1000)
            now_ms = clock.time_ms()
            is_watched = self._is_used or self._has_inbox or self._is_needed()
            may_be_blocked = is_watched and (row["has_waiters"] or self._blockers)
            self._blockers = self._sample_blockers(now_ms) if may_be_blocked else ()
        except DATABASE_ERRORS:
            self._are_blockers_stale = True
            self._locks = self._locks._replace(contended=())  # old waits must not close a cycle
            raise
        self._are_blockers_stale = False
        if is_watched:
            yield from blocked_sessions(self.alias, self._blockers)
            if not conf.is_silenced(SLOW_CHECK_ID):
                round_trip_ms = confirm_round_trip_ms(self._pool, statement_ms)
                yield from self._round_trips.update(round_trip_ms, now_ms)
        self.has_old_branches = row["has_old_branches"]
        self.has_celery_rows = row["has_celery_pages"] and self._find_celery_row()
        self.prepared_max = row["prepared_max"]
        self.missing_block_tables = tuple(row["missing_block_tables"])
        if row["has_outbox"]:
            with suppress(StoreUnavailable):  # such as a column that a pending migration adds
                rows: Sequence[Any] = self._pool.rows(_OUTBOX, deadline_ms=DEADLINE_MS)
                self._outbox = [
                    OutboxRows(store, queue, int(count), now_ms - int(age_ms), error)
                    for store, queue, count, age_ms, error in rows
                ]
        yield from database_problems.stalled_outbox(self.alias, self._outbox)
        # ALTER DATABASE and ALTER ROLE make only new sessions read-only.
        if row["defaults"] != self._defaults:
            self._defaults = row["defaults"]
            self._pool.drop()
        grants = self._needed(row["grants"] or ())
        self.denied = {name for _, _, name in grants}
        yield from database_problems.missing_grants(self.alias, row["role"], grants)
        if self._separate_stores and row["has_marks"]:
            yield from self._inspect_locks()
        if self._is_used:
            if not (row["has_marks"] or grants) and self._separate_stores:
                yield server_problems.unmigrated_store(self.alias)
            dead = DeadRows(**row["dead_rows"])
            holder = self._read_oldest_holder() if dead.total >= thresholds.DEAD_ROWS else None
            yield from self._vacuum.update(holder, dead, now_ms)

    def _inspect_locks(self) -> Iterator[RawProblem]:
        try:
            self._locks = read_unrecorded_locks(self._pool, self._separate_stores)
        except StoreUnavailable:  # such as a missing grant, which is reported as that
            self._locks = self._locks._replace(contended=())
        return map(lock_problems.stuck_unrecorded_lock, self._locks.stuck)

    def _find_celery_row(self) -> bool:
        with suppress(StoreUnavailable):
            node = (conf.current().node,)
            return bool(self._pool.rows(_CELERY_ROW, node, deadline_ms=DEADLINE_MS))
        return True  # `CeleryInspection` reports why the rows cannot be read

    def _sample_blockers(self, now_ms: int) -> Sequence[SessionBlocker]:
        waiters, holders = read_lock_waits(self._pool)
        return follow_blockers(self._blockers, waiters, holders, now_ms)

    def _needed(self, grants: Sequence[Sequence[str]]) -> list[Sequence[str]]:
        """Return those of the missing grants that Concord needs in this database."""
        if not grants or conf.is_silenced(GRANT_CHECK_ID):
            return []
        if self._is_used:
            unused = _unused_tables(self.alias)
            return [grant for grant in grants if grant[2] not in unused]
        if self._has_inbox:
            return [grant for grant in grants if grant[1] == "SCHEMA" or grant[2] in _INBOX_OBJECTS]
        return []

    def _read_oldest_holder(self) -> dict[str, Any] | None:
        holder: dict[str, Any] | None = None
        with suppress(StoreUnavailable):  # a view that is closed to this role is no outage
            holder = self._pool.value(_OLDEST_HOLDER, deadline_ms=DEADLINE_MS)
        return holder

    def _pause_s(self) -> float:
        is_work_waiting = any(blocker.delayed for blocker in self._blockers)
        return 0.0 if is_work_waiting else super()._pause_s()


def _separate_stores(alias: str) -> list[str]:
    """Return the aliases of the stores in this database, unless it is the coordinator's."""
    settings = conf.current()
    if alias == settings.transactions.using:
        return []
    return [store.alias for store in settings.stores.values() if store.using == alias]


def _unused_tables(alias: str) -> set[str]:
    """Return the tables that `migrate` creates in this database only for lack of a router."""
    return {
        model._meta.db_table
        for model in apps.get_app_config("coordination").get_models()
        if not model._meta.proxy
        and not CoordinationRouter().allow_migrate(alias, "coordination", model._meta.model_name)
    }


class OutboxInspection(DatabaseInspection):
    """Inspects the outbox of a database other than PostgreSQL."""

    causes = frozenset({Cause.OUTBOX_STALLED})

    def __init__(self, alias: str) -> None:
        super().__init__(alias)
        self._outbox: list[OutboxRows] = []

    def _find(self) -> Iterator[RawProblem]:
        try:
            if has_table(self.alias, OutboxMessage._meta.db_table):
                self._outbox = self._read()
            is_migrated = has_table(self.alias, CELERY_TABLE)
            self.has_celery_rows = is_migrated and messages(self.alias).exists()
        except DatabaseError:  # a busy SQLite file is no outage, and the ping reports the rest
            connections[self.alias].close()
        return database_problems.stalled_outbox(self.alias, self._outbox)

    def _read(self) -> list[OutboxRows]:
        rows = OutboxMessage.objects.using(self.alias)
        if beyond := list(rows.order_by("id").values_list("id", flat=True)[OUTBOX_ROWS_MAX:][:1]):
            rows = rows.filter(id__lt=beyond[0])
        old = rows.filter(created_at__lt=Now() - timedelta(milliseconds=thresholds.OUTBOX_MS))
        queues = old.values_list("store", "queue").annotate(
            rows=Count("id"), age=Now() - Min("created_at"), last_error=Max("error")
        )
        now_ms = clock.time_ms()
        return [
            OutboxRows(store, queue, count, now_ms - age // timedelta(milliseconds=1), error)
            for store, queue, count, age, error in queues
        ]
