"""The queries with which a block finds other blocks' prepared branches, on its own sessions."""

import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import django.db

from coordination import conf
from coordination.connections import psycopg_patches
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import atomic_blocks, held_session
from coordination.connections.django_db.pending_query import PendingQuery, TextRows
from coordination.connections.django_db.pipeline import REACH_TABLES
from coordination.connections.django_db.transaction_events import has_failed
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.transactions.core import branch_names
from coordination.transactions.core.branch_names import BLOCK_MARK
from coordination.transactions.core.visibility import Seen

_IS_READ_COMMITTED = "current_setting('transaction_isolation') LIKE 'read %'"
_PREPARED = f"""
SELECT gid, extract(epoch FROM clock_timestamp() - prepared), starts_with(gid, 'cc:') AND CASE
    WHEN pg_try_advisory_lock_shared(hashtextextended(gid, {BLOCK_MARK}))
    THEN NOT pg_advisory_unlock_shared(hashtextextended(gid, {BLOCK_MARK})) ELSE true END
FROM pg_prepared_xact()
WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""  # noqa: S608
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


@dataclass(slots=True, eq=False, kw_only=True)
class OtherBranch:
    """Another transaction's prepared branch."""

    name: str
    gid: str
    age_s: float
    is_coordinated: bool
    is_of_block: bool
    """False for a participant's branch, which may stay prepared long and belong to no block."""
    has_readers: bool = False
    decider_tag: str | None = None
    """The tag of the decider's alias, if this node has made the commit."""
    seen: Seen = Seen.MAYBE
    is_hearsay: bool = False
    """Whether the block can have learned of the commit only outside its databases."""


class Waiter:
    """Queries a session of the block. A transaction without statements stays as if new."""

    def __init__(self, connection: Any, *, is_fresh: bool) -> None:
        self.connection = connection
        self.is_fresh = is_fresh

    def prepared(self) -> list[OtherBranch]:
        """Return the branches that are prepared in this database."""
        # With one snapshot for the whole transaction, waiting would change nothing.
        rows = self._query(_PREPARED if self.is_fresh else f"{_PREPARED} AND {_IS_READ_COMMITTED}")
        return [branch for row in rows if (branch := _parse(*row)) is not None]

    def wait(self, branches: list[OtherBranch], *, since: str, ms: int) -> list[OtherBranch]:
        """Wait until `ms` after the SQL expression `since`. Return the branches that are left."""
        if not branches:
            return []
        names = ",".join(f"'{branch.name}'" for branch in branches)
        sql = _WAIT.format(names=names, since=since, ms=ms)
        left = self._query(f"SET LOCAL statement_timeout = 0; {sql}" if self.is_fresh else sql)
        return [branch for branch in branches if (branch.name,) in left]

    def _query(self, sql: str) -> TextRows:
        if not self.is_fresh:
            return run(self.connection, sql)[0]
        # The chained transaction has no snapshot. A rollback would show in `pg_stat_database`.
        sql += "; COMMIT AND CHAIN"
        if held_session.is_idle(self.connection):  # this takes the round trip of psycopg's BEGIN
            sql = f"{psycopg_patches.begin_command(self.connection.connection)}; {sql}"
        try:
            return run(self.connection, sql)[0]
        except django.db.Error as error:
            is_lost = classify(error) is ErrorKind.UNREACHABLE
            if is_lost or not has_failed(self.connection):
                raise
        # As on a server that lacks a function, or denies it. The project's own work may succeed.
        run(self.connection, "ROLLBACK AND CHAIN")
        return []


def _parse(name: str, age_s: str, is_marked: str) -> OtherBranch | None:
    node = conf.current().node
    if (decided := branch_names.parse(name)) is not None:
        return OtherBranch(
            name=name,
            gid=decided.gid,
            age_s=float(age_s),
            is_coordinated=False,
            is_of_block=True,
            has_readers=decided.has_readers,
            decider_tag=decided.tags[0] if node_of(decided.gid) == node else None,
        )
    parsed = parse_branch_gid(name)
    is_of_block = is_marked == "t"
    if parsed is None or not (is_of_block or node_of(parsed[0]) == node):
        return None
    return OtherBranch(
        name=name, gid=parsed[0], age_s=float(age_s), is_coordinated=True, is_of_block=is_of_block
    )


def shown_in(connection: Any, branches: Sequence[OtherBranch]) -> list[Seen]:
    """Return whether this database has committed a part of each branch's transaction."""
    if connection.vendor != "postgresql":
        return [_shown_elsewhere(connection, branch) for branch in branches]
    unknown = [Seen.MAYBE] * len(branches)
    if not atomic_blocks.is_idle_in_transaction(connection):
        return unknown
    find = f"SELECT {','.join(map(_has_record, branches))}"
    try:
        settings, (found,) = run(connection, f"{_OPEN}; {find}; {_CLOSE}")
    except django.db.Error as error:
        if classify(error) not in (ErrorKind.MISSING_SCHEMA, ErrorKind.DENIED):
            raise
        run(connection, _CLOSE)
        return unknown
    if settings[0][0] != "t":
        return unknown
    return [Seen.YES if value == "t" else Seen.NO for value in found]


def _has_record(branch: OtherBranch) -> str:
    key = f"cc:{branch.gid}:%".replace("_", r"\_")
    rows = (_WITNESSES if branch.is_coordinated else _RECORDS).format(key=key)
    return f"{_IS_READ_COMMITTED} AND EXISTS ({rows})"


def _shown_elsewhere(connection: Any, branch: OtherBranch) -> Seen:
    if connection.vendor != "sqlite" or not branch.is_coordinated:
        return Seen.NO
    try:
        rows = connection.connection.execute(_SQLITE_BARRIERS, [f"cc:{branch.gid}:*"]).fetchall()
    except sqlite3.Error:
        return Seen.MAYBE
    return Seen.YES if rows else Seen.NO


def run(connection: Any, sql: str) -> list[TextRows]:
    """Run statements in the block's transaction, and return the rows of each that has a result."""
    return PendingQuery(connection, sql.encode()).results()
