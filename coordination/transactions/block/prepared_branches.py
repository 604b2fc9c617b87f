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
# Every block sends one of these two, and the server plans it each time. A subquery or an operator
# would double that cost. The path of pg_class contains the oid of this database.
_ANY_PREPARED = "SELECT pg_prepared_xact()"
_PREPARED = """
SELECT gid, date_part('epoch', timestamptz_mi(statement_timestamp(), prepared)), dbid,
    pg_relation_filepath(1259), current_setting('transaction_isolation')
FROM pg_prepared_xact()"""
_MARKED = f"""
SELECT name FROM unnest(ARRAY[{{names}}]) name, hashtextextended(name, {BLOCK_MARK}) mark
WHERE CASE WHEN pg_try_advisory_lock_shared(mark) THEN NOT pg_advisory_unlock_shared(mark)
    ELSE true END"""  # noqa: S608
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
MARKS_MAX = 1_000

_busy_aliases: set[str] = set()
"""The databases whose servers had prepared transactions at the last look."""
_is_marked: dict[str, bool] = {}
"""Whether the coordinator's recent branches are those of blocks, by their names."""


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
        alias = self.connection.alias
        if alias not in _busy_aliases and not self._query(_ANY_PREPARED):
            return []
        rows = self._query(_PREPARED)
        if not rows:
            _busy_aliases.discard(alias)
            return []
        _busy_aliases.add(alias)
        *_, path, isolation = rows[0]
        if not self.is_fresh and not isolation.startswith("read"):
            return []  # with one snapshot for the whole transaction, waiting would change nothing
        own_oid = path.split("/")[-2]
        parsed = [_parse(name, age_s) for name, age_s, oid, _, _ in rows if oid == own_oid]
        branches = [branch for branch in parsed if branch is not None]
        self._read_marks([branch for branch in branches if branch.is_coordinated])
        node = conf.current().node
        return [each for each in branches if each.is_of_block or node_of(each.gid) == node]

    def _read_marks(self, branches: list[OtherBranch]) -> None:
        marks = {branch.name: _is_marked.get(branch.name) for branch in branches}
        if unknown := [name for name, is_marked in marks.items() if is_marked is None]:
            marked = self._query(_MARKED.format(names=",".join(f"'{name}'" for name in unknown)))
            if len(_is_marked) > MARKS_MAX:
                _is_marked.clear()
            for name in unknown:
                marks[name] = _is_marked[name] = (name,) in marked
        for branch in branches:
            branch.is_of_block = bool(marks[branch.name])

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


def _parse(name: str, age_s: str) -> OtherBranch | None:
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
    if (parsed := parse_branch_gid(name)) is None:
        return None
    return OtherBranch(
        name=name, gid=parsed[0], age_s=float(age_s), is_coordinated=True, is_of_block=False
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
