"""Read from a participant's database whether its parts (branches) of transactions committed.

The evidence is the witness rows (an XA branch committed or aborted), the barrier rows (a TCC or
saga step ran) and the list of prepared transactions. Reading takes one round trip for any number of
branches.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime

import django.db
from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, Statement, StatementError
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.transactions.core import branch_names
from coordination.transactions.deciding import records
from coordination.transactions.observe.checker import BranchEvidence
from coordination.transactions.stores.tables import Barrier, Witness

DEADLINE_MS = 3_000

WITNESSES = "SELECT branch_gid, kind FROM concord_witness WHERE branch_gid = ANY(%s::text[])"
# A failover or restore may undo the import of a block's records, and yet keep the block's work.
WITNESSES_OR_RECORDS = f"""
SELECT branch_gid, CASE outcome WHEN 'committed' THEN 'W' ELSE 'A' END FROM concord_commit
WHERE branch_gid = ANY(%s::text[]) UNION ALL {WITNESSES}"""  # noqa: S608
BARRIERS = "SELECT branch_gid, op, reason FROM concord_barrier WHERE branch_gid = ANY(%s::text[])"
# pg_prepared_xacts covers the whole cluster, so filter by database.
PREPARED = """
SELECT gid, prepared FROM pg_prepared_xacts
WHERE database = current_database() AND left(gid, 3) IN ('cc:', 'cd:') ORDER BY prepared
"""
# A new timeline comes with another server process, and a logical restore with another table file.
# Unlike the functions for the WAL, these are open to every role on every hosted PostgreSQL.
# The last line fails if the tables are unreadable, so that such a database starts no re-audit.
INCARNATION = """
SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_is_in_recovery(), oid,
    pg_relation_filenode(to_regclass('concord_witness')))
FROM pg_database WHERE datname = current_database()
    AND NOT EXISTS (SELECT FROM concord_witness, concord_barrier LIMIT 0)
"""


class EvidenceUnavailable(Exception):
    """The database cannot be queried now. The message gives the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedXact:
    """A prepared branch as listed in pg_prepared_xacts."""

    branch_gid: str
    using: str
    at: datetime
    has_decider: bool = False
    """Whether one of a block's databases decides. `branch_gid` is then the key of its record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseEvidence:
    """What one participant's database records about the branches of distributed transactions.

    `witnesses` show whether XA branches committed or aborted, `barriers` show which TCC or saga
    steps ran, and `prepared` lists the branches that are still prepared.
    """

    witnesses: Sequence[tuple[str, str]]
    barriers: Sequence[tuple[str, str, str]]
    prepared: Sequence[PreparedXact]


def read(using: str, branch_gids: Sequence[str]) -> DatabaseEvidence:
    """Read the rows in the database `using` that show how the branches `branch_gids` finished.

    These are the witness rows (whether an XA branch committed or aborted) and the barrier rows
    (which TCC or saga steps ran). All prepared branches in that database are listed too. Raises
    EvidenceUnavailable if the database cannot be queried.
    """
    with reading(using):
        if connections[using].vendor == "postgresql":
            return _read_postgresql(using, list(branch_gids))
        return _read_with_orm(using, branch_gids)


def read_incarnation(using: str) -> str:
    """Return a text that changes when a PostgreSQL database restarts, fails over or is restored."""
    return str(database.value(using, INCARNATION, deadline_ms=DEADLINE_MS))


@contextmanager
def reading(using: str) -> Iterator[None]:
    """Limit each query to a participant's database, and raise EvidenceUnavailable if one fails."""
    try:
        with custom_deadline(connections[using], DEADLINE_MS / 1000):
            yield
    except (StatementError, django.db.Error, *UNREACHABLE) as error:
        connections[using].close()
        raise EvidenceUnavailable(f"{using}: {str(error).strip().splitlines()[0]}") from error


def _read_postgresql(using: str, gids: list[str]) -> DatabaseEvidence:
    read_witnesses = Statement(WITNESSES, (gids,))
    if gids and has_table(using, "concord_commit"):
        read_witnesses = Statement(WITNESSES_OR_RECORDS, (gids, gids))
    witnesses, barriers, prepared = database.run(
        using,
        read_witnesses,
        Statement(BARRIERS, (gids,)),
        Statement(PREPARED),
        deadline_ms=DEADLINE_MS,
    )
    return DatabaseEvidence(
        witnesses=[(gid, kind) for gid, kind in witnesses.rows],
        barriers=[(gid, op, reason) for gid, op, reason in barriers.rows],
        prepared=[_prepared_xact(using, text, at) for text, at in prepared.rows],
    )


def _prepared_xact(using: str, text: str, at: datetime) -> PreparedXact:
    name = branch_names.parse(text)
    key = text if name is None else records.key_of(name.gid, name.seq)
    return PreparedXact(branch_gid=key, using=using, at=at, has_decider=name is not None)


def _read_with_orm(using: str, gids: Sequence[str]) -> DatabaseEvidence:
    witnesses = Witness.objects.using(using).filter(branch_gid__in=gids)
    barriers = Barrier.objects.using(using).filter(branch_gid__in=gids)
    return DatabaseEvidence(
        witnesses=list(witnesses.values_list("branch_gid", "kind")),
        barriers=list(barriers.values_list("branch_gid", "op", "reason")),
        prepared=[],
    )


def combine(databases: Iterable[DatabaseEvidence]) -> BranchEvidence:
    """Merge what was read from several participant databases into the input of
    `check_atomicity`.
    """
    witnesses: dict[str, str] = {}
    barriers: dict[str, dict[str, str]] = {}
    prepared: set[str] = set()
    for evidence in databases:
        witnesses.update(evidence.witnesses)
        prepared.update(branch.branch_gid for branch in evidence.prepared)
        for gid, op, reason in evidence.barriers:
            barriers.setdefault(gid, {})[op] = reason
    return BranchEvidence(witnesses=witnesses, barriers=barriers, prepared=frozenset(prepared))
