"""Let a block that has seen another block's commit in one database see it in all.

A commit becomes visible somewhere only once all of its branches are prepared. When a block turns to
another database, each commit that it has seen is therefore visible there, or still prepared. The
block waits a moment for the prepared ones, and longer only for those that it may have seen.
"""

import sqlite3
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

import django.db

from coordination import conf
from coordination.connections import psycopg_patches
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import atomic_blocks, held_session
from coordination.connections.django_db.pending_query import PendingQuery, TextRows
from coordination.connections.django_db.pipeline import REACH_TABLES
from coordination.kernel import sql_write_detection
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.runtime import clock
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.levels import Levels
from coordination.transactions.branches.cross_database_guard import sql_text
from coordination.transactions.core import branch_names
from coordination.transactions.deciding import healing, waiting_statements
from coordination.transactions.deciding.sessions import Obstacle

MOMENT_MS = 100
SLICE_MS = 50
CHECK_EVERY_S = 0.2

_IS_READ_COMMITTED = "current_setting('transaction_isolation') LIKE 'read %'"
_PREPARED = """
SELECT gid FROM pg_prepared_xact()
WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
# A prepared branch holds the advisory lock of its name. The exception undoes the locks and the
# setting, and leaves the project's transaction intact.
_WAIT = """
DO $$ DECLARE
    v_name text;
    v_until timestamptz;
BEGIN
    FOR v_name, v_until IN SELECT gid, {since} + interval '{ms} ms' FROM pg_prepared_xact()
        WHERE gid IN ({names}) ORDER BY prepared DESC
    LOOP
        EXIT WHEN clock_timestamp() >= v_until;
        PERFORM set_config('lock_timeout',
            greatest(1, extract(epoch FROM v_until - clock_timestamp()) * 1000)::int::text, true);
        PERFORM pg_advisory_xact_lock_shared(hashtextextended(v_name, 0));
    END LOOP;
    RAISE lock_not_available;
EXCEPTION WHEN lock_not_available THEN
END $$;
SELECT gid FROM pg_prepared_xact() WHERE gid IN ({names})"""
_OPEN = f"""
SAVEPOINT concord_seen; SELECT {_IS_READ_COMMITTED}, {REACH_TABLES},
    CASE WHEN NOT has_table_privilege(to_regclass('concord_witness'), 'SELECT')
        THEN set_config('role', 'none', true) END"""
_CLOSE = "ROLLBACK TO concord_seen; RELEASE concord_seen"
_RECORDS = "SELECT FROM concord_commit WHERE branch_gid LIKE '{key}' AND outcome = 'committed'"
_WITNESSES = """
SELECT FROM concord_witness WHERE branch_gid LIKE '{key}' AND kind = 'W'
UNION ALL SELECT FROM concord_barrier WHERE branch_gid LIKE '{key}' AND op = 'confirm'"""
_SQLITE_BARRIERS = "SELECT 1 FROM concord_barrier WHERE branch_gid GLOB ? AND op = 'confirm'"


class Seen(Enum):
    """Whether a block has seen another block's commit."""

    YES = auto()
    NO = auto()
    MAYBE = auto()


@dataclass(slots=True, eq=False)
class _OtherBranch:
    """Another transaction's prepared branch."""

    name: str
    gid: str
    is_coordinated: bool
    has_readers: bool
    seen: Seen = Seen.MAYBE


class Visibility:
    """The turns of one block from one database to another."""

    def __init__(self, levels: Levels) -> None:
        self._levels = levels
        self._may_query: dict[BlockDatabase, bool | None] = {}
        """The used databases. False while a query would fix the snapshot before the project's."""
        self._up_to_date: BlockDatabase | None = None
        self._is_waiting = False

    def note_request(self, member: BlockDatabase) -> None:
        """Note that the block may learn something from this database, as by fetching rows."""
        if member is not self._up_to_date and not self._is_waiting:
            self._may_query.setdefault(member, None)
            self._up_to_date = None

    def before_statement(self, member: BlockDatabase, sql: object) -> None:
        """Wait if the block turns to this database. `sql` is None if the statement is unknown."""
        if member is self._up_to_date and self._may_query[member]:
            return
        is_set_up = sql is not None and sql_write_detection.precedes_snapshot(sql_text(sql))
        self.turn_to(member, may_query=not is_set_up)
        self._may_query[member] = self._may_query.get(member) or not is_set_up

    def turn_to(self, member: BlockDatabase, *, may_query: bool) -> None:
        """Wait, unless that needs a query in a transaction that must not have one yet."""
        self.note_request(member)
        if member is self._up_to_date or self._is_waiting:
            return
        connection = member.connection
        if (
            len(self._may_query) > 1
            and connection.vendor == "postgresql"
            and not member.is_in_test_case
        ):
            is_fresh = held_session.is_idle(connection)
            can_query = may_query and atomic_blocks.is_idle_in_transaction(connection)
            if not member.has_joined or not (is_fresh or can_query):
                return
            try:
                self._is_waiting = True
                self._wait(_Waiter(connection, is_fresh=is_fresh), member)
            finally:
                self._is_waiting = False
        self._up_to_date = member

    def _wait(self, waiter: "_Waiter", member: BlockDatabase) -> None:
        branches = waiter.prepared()
        if not branches:
            return
        # The coordinator's transactions stay prepared much longer, and most of them are not blocks.
        young = [branch for branch in branches if not branch.is_coordinated]
        branches = [branch for branch in branches if branch.is_coordinated]
        branches += waiter.wait(young, since="prepared", ms=MOMENT_MS)
        for branch in branches:
            branch.seen = self._seen(branch, besides=member)
            if not branch.is_coordinated:
                healing.of(member.alias).request(every_s=waiting_statements.CHECK_EVERY_S)
        awaited = [branch for branch in branches if branch.seen in (Seen.YES, Seen.MAYBE)]
        self._wait_for_recovery(waiter, awaited)

    def _seen(self, branch: _OtherBranch, *, besides: BlockDatabase) -> Seen:
        # A lock in a database that the other block only read leaves no record there.
        seen = Seen.MAYBE if branch.has_readers else Seen.NO
        for member, may_query in self._may_query.items():
            if member is not besides and member.has_joined:
                shows = None if may_query is False else _shows(member.connection, branch)
                if shows:
                    return Seen.YES
                if shows is None:
                    seen = Seen.MAYBE
        return seen

    def _wait_for_recovery(self, waiter: "_Waiter", branches: list[_OtherBranch]) -> None:
        connection = waiter.connection
        healer = healing.of(connection.alias)
        started = clock.monotonic()
        limit_s = conf.current().transactions.deadline_ms / 1000
        while branches := waiter.wait(
            [branch for branch in branches if _must_wait(branch, healer, started)],
            since="statement_timestamp()",
            ms=SLICE_MS,
        ):
            healer.coordinated.update(each.name for each in branches if each.is_coordinated)
            healer.request(every_s=CHECK_EVERY_S)
            check = healer.finished
            waited_s = clock.monotonic() - started
            for branch in branches:
                is_stuck = branch.name in check.stuck and check.started_at >= started
                if waited_s >= limit_s or (branch.seen is Seen.YES and is_stuck):
                    progress = check.progress.get(branch.name)
                    obstacle = None if progress is None else progress.obstacle
                    obstacle = obstacle or Obstacle(connection.alias, "has not applied it in time")
                    raise waiting_statements.stuck_error(connection.alias, branch.gid, obstacle)
            can_help = any(each.seen is Seen.YES and not each.is_coordinated for each in branches)
            if can_help and waiting_statements.must_use_own_sessions(
                healer, connection.connection, waited_s
            ):
                raise waiting_statements.heal_on_own_sessions(
                    connection, self._levels.postgresql_connections()
                )


def _must_wait(branch: _OtherBranch, healer: healing.Healer, started: float) -> bool:
    """Return whether the block still waits for a branch that it has seen, or may have."""
    check = healer.finished
    progress = check.progress.get(branch.name)
    if progress is not None and progress.is_undecided and check.started_at >= started:
        return False
    if branch.seen is Seen.YES:
        return True
    if progress is not None and progress.obstacle is not None:
        return False
    return not healer.latest.lacks_connection(is_behind_pooler=True)


class _Waiter:
    """Queries a session of the block. If its transaction had not begun, it stays as if new."""

    def __init__(self, connection: Any, *, is_fresh: bool) -> None:
        self.connection = connection
        self._is_fresh = is_fresh

    def prepared(self) -> list[_OtherBranch]:
        """Return this node's prepared branches."""
        if self._is_fresh:  # this takes the round trip of psycopg's own BEGIN
            sql = f"{psycopg_patches.begin_command(self.connection.connection)}; {_PREPARED}"
        else:  # with one snapshot for the whole transaction, waiting would change nothing
            sql = f"{_PREPARED} AND {_IS_READ_COMMITTED}"
        return [branch for (name,) in self._query(sql) if (branch := _parse(name)) is not None]

    def wait(self, branches: list[_OtherBranch], *, since: str, ms: int) -> list[_OtherBranch]:
        """Wait until `ms` after the SQL expression `since`. Return the branches that are left."""
        if not branches:
            return []
        names = ",".join(f"'{branch.name}'" for branch in branches)
        left = self._query(_WAIT.format(names=names, since=since, ms=ms))
        return [branch for branch in branches if (branch.name,) in left]

    def _query(self, sql: str) -> TextRows:
        return _run(self.connection, f"{sql}; ROLLBACK AND CHAIN" if self._is_fresh else sql)[0]


def _parse(name: str) -> _OtherBranch | None:
    if (decided := branch_names.parse(name)) is not None:
        branch = _OtherBranch(
            name, decided.gid, is_coordinated=False, has_readers=decided.has_readers
        )
    elif (parsed := parse_branch_gid(name)) is not None:
        branch = _OtherBranch(name, parsed[0], is_coordinated=True, has_readers=False)
    else:
        return None
    return branch if node_of(branch.gid) == conf.current().node else None


def _shows(connection: Any, branch: _OtherBranch) -> bool | None:
    """Return whether this database has committed a part of the branch's transaction."""
    if connection.vendor != "postgresql":
        may_take_part = connection.vendor == "sqlite" and branch.is_coordinated
        return may_take_part and _sqlite_shows(connection.connection, branch.gid)
    if not atomic_blocks.is_idle_in_transaction(connection):
        return None
    key = f"cc:{branch.gid}:%".replace("_", r"\_")
    rows = (_WITNESSES if branch.is_coordinated else _RECORDS).format(key=key)
    find = f"SELECT true WHERE {_IS_READ_COMMITTED} AND EXISTS ({rows})"
    try:
        settings, found = _run(connection, f"{_OPEN}; {find}; {_CLOSE}")
    except django.db.Error as error:
        if classify(error) not in (ErrorKind.MISSING_SCHEMA, ErrorKind.DENIED):
            raise
        _run(connection, _CLOSE)
        return None
    return bool(found) if settings[0][0] == "t" else None


def _sqlite_shows(raw: sqlite3.Connection, gid: str) -> bool | None:
    try:
        return bool(raw.execute(_SQLITE_BARRIERS, [f"cc:{gid}:*"]).fetchall())
    except sqlite3.Error:
        return None


def _run(connection: Any, sql: str) -> list[TextRows]:
    return PendingQuery(connection, sql.encode()).results()
