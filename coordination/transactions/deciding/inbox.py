"""Reads and moves one database's records in batches, for the importer. All raise Obstacle."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from coordination import conf
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.pending_query import ascii_literal
from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import BranchState, CommitMember
from coordination.transactions.core.late_finishes import LateFinish
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import finish_notes, records
from coordination.transactions.deciding.sessions import Obstacle, Sessions

_IS_READABLE = """
SELECT has_table_privilege(to_regclass('concord_commit'), 'SELECT') AND NOT pg_is_in_recovery()"""
# The pattern excludes a node whose name only begins with this one's.
_OF_NODE = "branch_gid ~ '^cc:{node}-[0-9a-f]{{8}}-[0-9a-f]{{16}}:[1-9][0-9]*$'"
_PAGE = """
SELECT branch_gid, details, extract(epoch FROM clock_timestamp() - at) FROM concord_commit
WHERE {conditions} ORDER BY branch_gid LIMIT {limit}"""
_STORED = """
SELECT branch_gid, is_committed, (extract(epoch FROM at) * 1000000)::bigint FROM (
    SELECT branch_gid, outcome = 'committed' AS is_committed, at FROM concord_commit
    WHERE branch_gid = ANY({keys})
    UNION ALL SELECT branch_gid, kind = 'W', at FROM concord_witness WHERE branch_gid = ANY({keys})
) stored"""
_COPY = """
INSERT INTO concord_witness (branch_gid, kind, at)
SELECT branch_gid, CASE outcome WHEN 'committed' THEN 'W' ELSE 'A' END, at FROM concord_commit
WHERE branch_gid = ANY({keys}) ORDER BY branch_gid ON CONFLICT DO NOTHING"""
_DELETE = """
DELETE FROM concord_commit WHERE branch_gid = ANY(ARRAY(
    SELECT branch_gid FROM concord_commit WHERE branch_gid = ANY({keys}) ORDER BY 1 FOR UPDATE))"""


class ListedRecord(NamedTuple):
    """A record that waits for its import."""

    key: str
    details: str
    age_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseReading:
    """What one database durably shows of some branches, by the keys of their records."""

    identity: str
    prepared: Collection[str]
    outcomes: Mapping[str, Outcome]
    written_us: Mapping[str, int]
    late_finishes: Mapping[str, LateFinish]

    def state(self, key: str, member: CommitMember) -> BranchState:
        """Return the state of one branch."""
        return deciding.branch_state(
            is_prepared=key in self.prepared,
            has_record=self.outcomes.get(key) is Outcome.COMMITTED,
            is_named_database=self.identity == member.identity,
        )


def newest_sql() -> str:
    """Return an SQL expression for the last key of this node's records, or NULL."""
    of_node = _OF_NODE.format(node=conf.current().node)
    return f"(SELECT max(branch_gid) FROM concord_commit WHERE {of_node})"


def identity_if_readable(using: str) -> str | None:
    """Return the database's identity, or None for a standby or without the table of records."""
    with Sessions() as sessions:
        (rows,) = sessions.query(using, f"{_IS_READABLE}, {records.IDENTITY}")
    is_readable, identity = rows[0]
    return identity if is_readable == "t" else None


def page(
    using: str, *, after: str, limit: int, gid: str | None, without: Collection[str]
) -> list[ListedRecord]:
    """Return this node's next records, except those of commits with an alias in `without`."""
    conditions = [_OF_NODE.format(node=conf.current().node), f"branch_gid > '{after}'"]
    if gid is not None:
        conditions.append(f"branch_gid LIKE 'cc:{gid}:%'")
    for alias in without:
        member = ascii_literal(f"[{json.dumps(alias)},")
        conditions.append(f"strpos(details, {member}) = 0")
    sql = _PAGE.format(conditions=" AND ".join(conditions), limit=limit)
    with Sessions() as sessions:
        (rows,) = sessions.query(using, sql)
    return [ListedRecord(key, details, float(age_s)) for key, details, age_s in rows]


def read(using: str, keys: Collection[str]) -> DatabaseReading:
    """Read these branches, and wait until the synchronous standbys have what was read."""
    with Sessions() as sessions:
        identity = records.identity_of(sessions, using)
        prepared = records.prepared(sessions, using)
        statements = (
            _STORED.format(keys=_array(keys)),
            finish_notes.read_sql(keys),
            f"SELECT {records.HAS_STANDBYS}",
        )
        stored, notes, standbys = sessions.query(using, ";".join(statements))
        if standbys[0][0] == "t" and not records.flush(sessions, "import", 0, using):
            raise Obstacle(using, "is waiting for a synchronous standby")
    return DatabaseReading(
        identity=identity,
        prepared={records.key_of(branch.name.gid, branch.name.seq) for branch in prepared},
        outcomes={
            key: Outcome.COMMITTED if is_committed == "t" else Outcome.ABORTED
            for key, is_committed, _ in stored
        },
        written_us={key: int(at_us) for key, _, at_us in stored},
        late_finishes=finish_notes.parse(notes),
    )


def move(using: str, *, copy: Collection[str], delete: Collection[str]) -> None:
    """Copy records to the witness rows and delete records, in one transaction."""
    write(using, f"{_COPY.format(keys=_array(copy))}; {_DELETE.format(keys=_array(delete))}")


def write(using: str, sql: str) -> None:
    """Commit statements durably, because the next step, in another database, relies on them."""
    with Sessions() as sessions:
        sessions.query(using, f"SET LOCAL jit = off; {sql}; SELECT {MAKE_DURABLE}")


def _array(keys: Collection[str]) -> str:
    return "'{" + ",".join(keys) + "}'::text[]"
