"""Tests that a database accepts writes, and reads the health data of the coordinator's."""

import os
import shutil
from collections.abc import Collection
from pathlib import Path
from typing import Final

import django.db
from django.db import connections

from coordination import registry
from coordination.connections import sqlstates
from coordination.connections.database_errors import ErrorKind, classify, is_unanswered, sqlstate_of
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.health import queries
from coordination.health.facts import CoordinatorFacts, ServerReading
from coordination.health.probes.block_databases import BlockDatabases
from coordination.health.probes.database_inspection import PostgreSQLInspection
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.health.server_faults import OVERLOADED
from coordination.kernel.settings.values import (
    Settings,
    StoreSettings,
)
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import ProcessReports

_ALERT_TABLES: Final = {"concord_incident", "concord_alert_delivery"}
_HEARTBEAT_OBJECTS: Final = {"concord_heartbeat", "concord_heartbeat_save"}
_MISSING_TABLE_OR_COLUMN: Final = (sqlstates.UNDEFINED_TABLE, sqlstates.UNDEFINED_COLUMN)
_IS_STILL_RUNNING: Final = f"""
SELECT FROM pg_stat_activity WHERE datname = current_database() AND state = 'active'
    AND starts_with(query, '{queries.MARKER}')
    AND query_start < clock_timestamp() - {DEADLINE_MS} * interval '1 millisecond'
"""


def ping_postgresql(pool: PostgreSQLPool) -> None:
    """Ping a PostgreSQL database."""
    ((refusal,),) = pool.rows(queries.PING, deadline_ms=DEADLINE_MS)
    queries.check_refusal(pool, refusal)


def ping_sqlite(alias: str, stores: Collection[StoreSettings]) -> None:
    """Check that a SQLite database and the lock files of its `stores` can be written.

    A trial write would lock the file, which fails a transaction of the project that has read.
    """
    connection = connections[alias]
    try:
        with connection.cursor() as cursor:
            is_query_only = cursor.execute("PRAGMA query_only").fetchone()[0]
            file = cursor.execute("PRAGMA database_list").fetchone()[2]
    except django.db.Error as error:
        if classify(error) is ErrorKind.CONFLICT:
            return
        raise
    options = str(connection.settings_dict["NAME"]).partition("?")[2].split("&")
    if is_query_only or {"mode=ro", "immutable=1"} & set(options):
        raise StoreUnavailable("The database is opened read-only.")
    files = [Path(file), *map(registry.sidecar_path, stores)] if file else []
    for path in filter(Path.exists, [*files, *{each.parent for each in files}]):
        if not os.access(path, os.W_OK):
            raise StoreUnavailable(f"{path} is read-only.")
        if not shutil.disk_usage(path).free:
            raise StoreUnavailable(f"The disk is full at {path}.")


def ping_with_django(alias: str) -> None:
    """Ping a database other than PostgreSQL and SQLite."""
    try:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT 1")
    except Exception:
        connections[alias].close()
        raise


class CoordinatorReader:
    """Reads the health data from the coordinator's database.

    After a failed read, no new read starts while the earlier query is still running on the server,
    so blocked queries do not pile up.
    """

    def __init__(
        self,
        pool: PostgreSQLPool,
        settings: Settings,
        inspection: PostgreSQLInspection,
        blocks: BlockDatabases,
    ) -> None:
        self._pool, self._settings, self._inspection = pool, settings, inspection
        self._blocks = blocks
        self._has_failed = False

    def read(self) -> ServerReading:
        """Query the health data, and the heartbeats unless Redis holds them."""
        facts = self._read_facts()
        self._blocks.read_if_due(self._pool)
        holds_heartbeats = self._settings.transactions.mailbox is None
        return ServerReading(facts, self._read_heartbeats() if holds_heartbeats else None)

    def _read_heartbeats(self) -> ProcessReports | None:
        store = get_heartbeat_store()
        # A process that may not write its heartbeat would look dead.
        if store is None or self._inspection.denied & _HEARTBEAT_OBJECTS:
            return None
        try:
            return store.read_reports(deadline_ms=DEADLINE_MS)
        except StoreUnavailable as error:
            if classify(error) not in (ErrorKind.DENIED, ErrorKind.MISSING_SCHEMA):
                raise
            return None

    def _read_facts(self) -> CoordinatorFacts | None:
        """Query the health data, or return None if a table or a grant is missing."""
        # Only an outage of the coordinator's database is alerted without these tables.
        if denied := self._inspection.denied & _ALERT_TABLES:
            raise StoreUnavailable(f"permission denied for table {min(denied)}")
        # A statement that waits for a locked table keeps its connection after the client has left.
        if self._has_failed and self._pool.rows(_IS_STILL_RUNNING, deadline_ms=DEADLINE_MS):
            raise StoreUnavailable(
                "Queries on Concord's tables do not finish. The previous health query is still "
                "running; check whether another session has locked a table."
            )
        has_just_answered = self._has_failed
        self._has_failed = True
        try:
            facts = queries.read_coordinator(self._pool, self._settings, deadline_ms=DEADLINE_MS)
        except OutcomeUnknown as error:
            if has_just_answered and is_unanswered(error):
                raise StoreUnavailable(OVERLOADED.pattern) from error
            raise
        except StoreUnavailable as error:
            is_denied = classify(error) is ErrorKind.DENIED
            if is_denied and not self._inspection.denied:
                self._inspection.expire()  # so that the next attempt names the grant
                raise
            if not is_denied and sqlstate_of(error) not in _MISSING_TABLE_OR_COLUMN:
                raise
            facts = None
        self._has_failed = False
        return facts
