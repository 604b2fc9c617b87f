"""Asks a database of a block whether it was written, and whether it can prepare."""

import re
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any
from weakref import WeakKeyDictionary

import django.db

from coordination import conf
from coordination.connections.django_db import atomic_blocks, patches
from coordination.connections.django_db.deadlines import (
    cancel_running_statement,
    translate_timeouts,
)
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.pending_query import PendingQuery, TextRows, quote
from coordination.connections.django_db.pipeline import REACH_TABLES
from coordination.transactions.block import notifier_search, prepare_obstacles
from coordination.transactions.deciding import records

STATEMENTS_MAX = 100
STATEMENT_LENGTH_MAX = 100_000
"""Only a shared commit examines a block's statements, unless keeping them would cost memory."""

# Only the role that prepares a branch may finish it, so that must be the session's usual role.
_SETS_ROLE = re.compile(r"\s*(SET\s+(LOCAL\s+)?ROLE|SELECT\s+set_config)", re.IGNORECASE)
# Deferred triggers belong to the project, so they run before its settings are reset. A setting is
# reset, for this transaction, only if it would hide Concord's tables or weaken the commit.
_CHECK_DEFERRED = "SET CONSTRAINTS ALL IMMEDIATE"
_CHECK_DEFERRED_IF_RESET = """
DO $$ BEGIN
    IF has_table_privilege(to_regclass('concord_witness'), 'INSERT') IS NOT TRUE THEN
        SET CONSTRAINTS ALL IMMEDIATE;
    END IF;
END $$"""
_INSPECT = f"""
SELECT pg_current_xact_id_if_assigned() IS NOT NULL,
    current_setting('max_prepared_transactions') <> '0',
    current_setting('transaction_isolation') IN ('read committed', 'read uncommitted'),
    EXISTS (SELECT FROM pg_foreign_table), pg_my_temp_schema() <> 0, pg_backend_pid(),
    {notifier_search.CATALOG_VERSION}, current_setting('transaction_read_only'),
    {REACH_TABLES},
    CASE WHEN {{resets_role}}
        OR has_table_privilege(to_regclass('concord_witness'), 'INSERT') IS NOT TRUE
        THEN set_config('role', {{role}}, true) END,
    current_setting('synchronous_commit') = 'off' AND {records.HAS_STANDBYS}, {MAKE_DURABLE},
    to_regclass('concord_witness')"""  # noqa: S608
# For a commit that one of the databases decides. The server ends the session of a frozen caller.
_ANNOUNCE = """,
    {can_record},
    to_regclass('concord_commit')::oid, pg_advisory_xact_lock({lock}),
    CASE WHEN pg_current_xact_id_if_assigned() IS NOT NULL
        THEN set_config('idle_in_transaction_session_timeout', '{idle_ms}', true) END"""
# A snapshot that is older than the table would miss its comment.
_IDENTIFY = f"""
SELECT coalesce(
    (SELECT {records.IDENTITY} FROM pg_class WHERE oid = to_regclass('concord_commit')), '')"""  # noqa: S608
# A write to a foreign table assigns no transaction id. Only its lock shows it, as in the SQL
# function `concord_reject_foreign_writes`, whose error would also stop a commit of one database.
_FIND_FOREIGN_WRITE = """
SELECT c.oid::regclass::text FROM pg_locks l
    JOIN pg_foreign_table f ON f.ftrelid = l.relation JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND (l.mode = 'RowExclusiveLock'
    OR l.mode = 'AccessExclusiveLock' AND age(c.xmin) > 0 AND age(f.xmin) > 0) LIMIT 1"""
_CAN_PREPARE = "SELECT current_setting('max_prepared_transactions') <> '0'"

# The setting changes only with a restart.
_can_prepare_by_session: WeakKeyDictionary[Any, bool] = WeakKeyDictionary()
_identity_by_session: WeakKeyDictionary[Any, tuple[str, str]] = WeakKeyDictionary()
"""The oid of the table of records, and the identity. A pooler's session may change its database."""


@dataclass(frozen=True, slots=True)
class Announcement:
    """The commit that may follow an inspection."""

    gid: str
    idle_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStatus:
    """What the commit needs to know about a database's open transaction."""

    is_written: bool
    can_prepare: bool = False
    is_read_committed: bool = False
    is_read_only: bool = False
    has_tables: bool = False
    """Whether the database has the tables of a shared commit."""
    foreign_table: str | None = None
    """A foreign table that the transaction has written to."""
    session_pid: int | None = None
    """The server's process for this session, unless a pooler hides it."""
    skips_standbys: bool = False
    """Whether COMMIT PREPARED would not wait for the synchronous standbys."""
    identity: str = ""
    """The database's identity, if the commit was announced and can be recorded there."""


class Inspector:
    """The queries about one connection's open transaction."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._first_role: str | None = None
        self._query: PendingQuery | None = None
        self._statements: set[str] = set()
        self._has_special_tables = False
        self.is_sole_writer = False
        """Whether the database would commit by itself, if no other had to pin a lock.

        It then decides, and its COMMIT runs its deferred triggers as that of a plain `atomic()`.
        """
        self._catalog_version = ""
        self._evidence = prepare_obstacles.Evidence(connection)

    def watch(self, sql: str) -> None:
        """Note a statement, and the session's role if it may be the first to change that."""
        self._statements.add(sql)
        if len(self._statements) > STATEMENTS_MAX or len(sql) > STATEMENT_LENGTH_MAX:
            self._evidence.condense(self._statements)
            self._statements.clear()
        if self._first_role is None and _SETS_ROLE.match(sql):
            (self._first_role,) = atomic_blocks.run_unobserved(self._connection, "SHOW role")

    def poll(self) -> None:
        """Read as much of the reply to `start` as has arrived."""
        if self._query is not None:
            self._query.poll()

    def start(self, announced: Announcement | None) -> None:
        """Send the statements of `inspect`, unless they are running. This does not wait."""
        if self._query is None and self._connection.vendor == "postgresql":
            role = self._first_role or self._connection.settings_dict["OPTIONS"].get("assume_role")
            resets_role = self._first_role is not None
            defers = self.is_sole_writer and not resets_role
            check = _CHECK_DEFERRED_IF_RESET if defers else _CHECK_DEFERRED
            sql = f"{check}; {_inspect_sql(role, resets_role=resets_role)}"
            if announced is not None:
                lock = records.caller_lock(announced.gid, self._connection.alias)
                sql += _ANNOUNCE.format(
                    can_record=records.CAN_RECORD, lock=lock, idle_ms=announced.idle_ms
                )
                if self._connection.connection not in _identity_by_session:
                    sql += f"; {_IDENTIFY}"
            self._query = PendingQuery(self._connection, sql.encode())

    def stop(self) -> None:
        """Discard the reply to `start`, so that the transaction can roll back."""
        if self._query is not None:
            with suppress(django.db.Error):  # the session is gone then
                self._query.poll()
            self._query = None
            cancel_running_statement(self._connection)

    def inspect(self, announced: Announcement | None) -> WriteStatus:
        """Check deferred constraints, and read the transaction's status. Raises Django's errors."""
        self.start(announced)
        if self._query is None:
            return WriteStatus(is_written=True)
        try:
            (row,), *identities = self._query.results()
        except django.db.Error as error:
            error.add_note(f"The error is from database {self._connection.alias!r}.")
            raise
        self._query = None
        is_written, can_prepare, is_read_committed, has_foreign_tables, has_temporary_tables = [
            value == "t" for value in row[:5]
        ]
        self._has_special_tables = has_foreign_tables or has_temporary_tables
        self._catalog_version = row[6]
        _can_prepare_by_session[self._connection.connection] = can_prepare
        pid = int(row[5] or 0)
        is_direct = pid == self._connection.connection.pgconn.backend_pid
        identity = ""
        if announced is not None:
            can_record, table = row[-4:-2]
            if can_record == "t":
                identity = self._identity(table, identities, is_direct=is_direct)
        found: tuple[str, ...] = ()
        if has_foreign_tables:
            found = atomic_blocks.run_unobserved(self._connection, _FIND_FOREIGN_WRITE)
        return WriteStatus(
            is_written=is_written or bool(found),
            can_prepare=can_prepare and self._may_prepare(),
            is_read_committed=is_read_committed,
            is_read_only=row[7] == "on",
            has_tables=bool(row[12]),
            foreign_table=found[0] if found else None,
            session_pid=pid if is_direct else None,
            skips_standbys=row[10] == "t",
            identity=identity,
        )

    def is_reluctant(self) -> bool:
        """Return whether PREPARE would probably fail, as after NOTIFY. Call `inspect` first."""
        return self._evidence.shows_obstacle(
            self._statements,
            has_special_tables=self._has_special_tables,
            catalog_version=self._catalog_version,
        )

    def _identity(self, table: str, results: list[TextRows], *, is_direct: bool) -> str:
        session = self._connection.connection
        known_table, identity = _identity_by_session.get(session, ("", ""))
        if results:
            ((identity,),) = results[0]
        elif table != known_table:  # it was dropped and created again
            (identity,) = atomic_blocks.run_unobserved(self._connection, _IDENTIFY)
        if is_direct and identity:
            _identity_by_session[session] = (table, identity)
        return identity

    def _may_prepare(self) -> bool:
        return self._connection.alias not in conf.current().never_prepare

    def can_prepare(self) -> bool:
        """Return whether the server prepares transactions. Each session is queried only once."""
        if self._connection.vendor != "postgresql" or not self._may_prepare():
            return False
        session = patches.session_of(self._connection)
        if session is None or session not in _can_prepare_by_session:
            with translate_timeouts(self._connection.alias):
                (answer,) = atomic_blocks.run_unobserved(self._connection, _CAN_PREPARE)
            session = self._connection.connection
            _can_prepare_by_session[session] = answer
        return _can_prepare_by_session[session]


@lru_cache(maxsize=64)
def _inspect_sql(role: str | None, *, resets_role: bool) -> str:
    return _INSPECT.format(role=quote(role), resets_role=resets_role)
