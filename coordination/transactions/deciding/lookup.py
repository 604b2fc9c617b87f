"""Finds a commit by its gid, for the commands, tasks and pages that take one.

The coordinator knows a commit only once it has ended and was imported. Until then, its state is
read from its own databases.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from django.db import connections

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.introspection import postgresql_aliases
from coordination.exceptions import StoreUnavailable
from coordination.kernel.transaction_ids import is_gid, node_of
from coordination.runtime import clock
from coordination.security.redaction import redact_text
from coordination.transactions.core.deciding import DECIDER_SEQ, CommitMember
from coordination.transactions.core.live_commit import LiveCommit, Part, PartState
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import importing, records, recovery
from coordination.transactions.deciding.records import CommitDetails, Prepared
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.stores.backends import store

_HAS_TABLE = "SELECT 1 WHERE to_regclass('concord_commit') IS NOT NULL"
_IS_READABLE = "SELECT 1 WHERE has_table_privilege(to_regclass('concord_commit'), 'SELECT')"
_RECORDS = """
SELECT outcome, details FROM concord_commit
WHERE branch_gid > 'cc:{gid}:' AND branch_gid < 'cc:{gid};'"""


@dataclass(slots=True)
class _Traces:
    """What a search of some databases has found of one commit."""

    prepared: dict[int, Prepared] = field(default_factory=dict)
    details: CommitDetails | None = None
    is_committed: bool = False
    obstacles: list[Obstacle] = field(default_factory=list)


def find(gid: str) -> LiveCommit | None:
    """Return a commit's live state, or None if the caller must read the coordinator's tables.

    An ended commit is imported into those first. Raises StoreUnavailable if a commit could be
    hidden in the databases that are down.
    """
    if not is_gid(gid) or node_of(gid) != conf.current().node:
        return None
    try:
        stored = store().readable_snapshots([gid])
    except DATABASE_ERRORS:
        if (commit := read(gid)) is None:
            raise
        return commit
    for snapshot in stored:
        if not all(branch.is_of_block and branch.finished for branch in snapshot.branches):
            return None
        if not snapshot.ended:  # its import is under way, or was interrupted
            break
        # An outage or a failover can leave a branch of an imported commit prepared.
        with Sessions() as sessions:
            traces = _search(sessions, gid, [branch.using for branch in snapshot.branches])
            return _read(sessions, traces, known=snapshot.outcome) if traces.prepared else None
    commit = read(gid)
    return None if commit and commit.has_ended and _import(gid) else commit


def read(gid: str) -> LiveCommit | None:
    """Search every database for a commit, without the coordinator. Raises as `find` does."""
    with Sessions() as sessions:
        traces = _search(sessions, gid, postgresql_aliases())
        if traces.details is None and not traces.obstacles:
            # A concurrent abort leaves its only record in a database that may have been read.
            traces = _search(sessions, gid, postgresql_aliases())
        # A commit leaves a trace in at least two databases.
        if traces.details is None and len(traces.obstacles) > 1:
            problems = "; ".join(map(str, traces.obstacles))
            raise StoreUnavailable(
                f"transaction {gid} is in no database that responds. Try again when the others "
                f"are back: {problems}",
                name=gid,
                store=traces.obstacles[0].alias,
            )
        return _read(sessions, traces)


def unfinished(aliases: Iterable[str] | None = None) -> list[LiveCommit]:
    """Return the commits with a prepared branch in these databases, or in any, oldest first."""
    places: dict[str, set[str]] = {}
    with Sessions() as sessions:
        for using in postgresql_aliases() if aliases is None else aliases:
            with suppress(Obstacle):
                for branch in records.prepared(sessions, using):
                    members = map(records.alias_of, branch.name.tags)
                    places.setdefault(branch.name.gid, set()).update([using, *members])
        found = [_read(sessions, _search(sessions, gid, sorted(places[gid]))) for gid in places]
    commits = [commit for commit in found if commit and commit.prepared]
    return sorted(commits, key=lambda commit: -commit.age_ms)


def _import(gid: str) -> bool:
    """Return whether the coordinator has the commit now."""
    try:
        with atomic_blocks.outside_transaction(store().using):
            importing.import_commit(gid)
        status = store().status(gid)
    except DATABASE_ERRORS:
        return False
    return status is not None and status.ended


def _search(sessions: Sessions, gid: str, aliases: Iterable[str]) -> _Traces:
    traces = _Traces()
    for using in aliases:
        try:
            # In this order, a branch that commits meanwhile is not missed.
            for branch in records.prepared(sessions, using, gid):
                traces.prepared.setdefault(branch.name.seq, branch)
                traces.details = traces.details or recovery.details_of(branch)
            if sessions.query(using, _IS_READABLE)[0]:
                for outcome, details in sessions.query(using, _RECORDS.format(gid=gid))[0]:
                    traces.details = records.parse_details(using, gid, details)
                    traces.is_committed |= outcome == Outcome.COMMITTED
        except Obstacle as obstacle:
            traces.obstacles.append(obstacle)
    return traces


def _read(
    sessions: Sessions, traces: _Traces, *, known: Outcome | None = None
) -> LiveCommit | None:
    details = traces.details
    if details is None:
        return None
    members = dict(enumerate(details.members, start=DECIDER_SEQ))
    for seq, branch in traces.prepared.items():
        # A name may list only the first members, and an alias may have been changed since.
        members[seq] = CommitMember(alias=branch.using, identity="")
    parts = [_read_part(sessions, details.gid, seq, members[seq]) for seq in sorted(members)]
    if traces.prepared:
        age_ms = int(max(branch.age_s for branch in traces.prepared.values()) * 1000)
    else:
        age_ms = max(0, clock.time_ms() - details.started_us // 1000)
    return LiveCommit(
        gid=details.gid,
        name=details.name,
        reason=details.reason,
        limit_ms=details.limit_ms,
        age_ms=age_ms,
        parts=tuple(parts),
        recorded=Outcome.COMMITTED if traces.is_committed else known,
    )


def _read_part(sessions: Sessions, gid: str, seq: int, member: CommitMember) -> Part:
    part = Part(seq=seq, alias=member.alias, state=PartState.REPLACED)
    if member.alias not in connections.settings:
        return part
    try:
        if not sessions.query(member.alias, _HAS_TABLE)[0]:
            return part
        reading = records.read(sessions, gid, seq, member)
    except Obstacle as obstacle:
        return replace(part, state=PartState.UNREADABLE, error=redact_text(str(obstacle)))
    if reading.prepared_as is not None:
        return replace(part, state=PartState.PREPARED, prepared_as=reading.prepared_as)
    if reading.outcome is None:
        is_replaced = member.identity and not reading.is_named_database
        return part if is_replaced else replace(part, state=PartState.EMPTY)
    if seq == DECIDER_SEQ and reading.has_standbys and not _is_durable(sessions, gid, member):
        return replace(part, state=PartState.UNCONFIRMED)
    return replace(part, state=PartState.RECORDED, outcome=reading.outcome)


def _is_durable(sessions: Sessions, gid: str, decider: CommitMember) -> bool:
    try:
        return records.flush(sessions, gid, DECIDER_SEQ, decider.alias)
    except Obstacle:
        return False
