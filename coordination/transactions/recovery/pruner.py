"""Delete transactions whose retention period is over, in small batches.

The rows that record how each branch finished (its witness and barrier rows) are deleted first, and
the coordinator's rows last. A later transaction with the same idempotency key therefore cannot
mistake an old branch's rows for its own.

A delayed Celery message for a pruned transaction is harmless. While the coordinator's rows exist,
they show that the transaction has ended; afterwards, the worker finds nothing to run. Several
pruners may run at once.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

import django.db
from django.db import connections

from coordination import conf
from coordination.base.observer.storage import named_events, record_moves
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.kernel.transaction_ids import QuorumSpec, branch_gid
from coordination.transactions.deciding import records
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.record_packing import PACKED_RECORDS
from coordination.transactions.stores.tables import Barrier, Witness

logger = logging.getLogger(__name__)

PAGE = 200
PEER_RETENTION_FACTOR = 3
"""How many retention periods to keep a transaction that has branches in other projects.

This applies only if the transaction has an idempotency key. The key must not be reused until the
other projects have deleted their rows for the transaction, and they need more than one period. They
take up to one period after the prepare to notice that a branch is old, and only then start counting
its retention period.
"""


class RetainReason(StrEnum):
    """Why a transaction cannot be pruned yet."""

    UNFINISHED = "unfinished"
    """Some of the transaction's branches have not finished."""
    YOUNG = "young"
    """The transaction's retention period is not over.

    That period starts when the transaction ends or when its deadline passes, whichever is later. A
    participant that was paused until the deadline must still find the transaction's rows.
    """
    UNAUDITED = "unaudited"
    """The transaction's atomicity has not been checked yet.

    Either `concord observe` is not running, or it cannot reach one of the transaction's databases.
    """
    UNACKNOWLEDGED = "unacknowledged"
    """The transaction violated atomicity, and no operator has acknowledged that yet.

    This includes a branch that did the opposite of the decided outcome (a heuristic outcome).
    """
    UNOBSERVED = "unobserved"
    """The observer process (`concord observe`) has not read all of the transaction's events yet."""
    ELSEWHERE = "elsewhere"
    """Other projects may still store rows for the transaction's branches.

    Pruning the transaction now would let its idempotency key be reused while those old rows exist.
    """
    PREPARED = "prepared"
    """The transaction has ended, but one of its branches is still prepared."""
    UNSEEN = "unseen"
    """The database of one of the transaction's branches is unreachable."""


# All times come from the coordinator's database.
RETAIN_REASON = """
CASE WHEN t.ended_at IS NULL THEN 'unfinished'
    WHEN greatest(t.ended_at, t.deadline_at)
        >= clock_timestamp() - %(retention_ms)s * interval '1 millisecond' THEN 'young'
    WHEN t.audited_at IS NULL THEN 'unaudited'
    WHEN EXISTS (SELECT FROM concord_violation v WHERE v.verdict = 'atomicity' AND v.gid = t.gid
            AND v.acknowledged_at IS NULL)
        OR t.heuristic <> '' AND NOT EXISTS (SELECT FROM concord_violation v
            WHERE v.verdict = 'atomicity' AND v.gid = t.gid) THEN 'unacknowledged'
    WHEN EXISTS (SELECT FROM concord_event_row e WHERE e.object = 'transaction' AND e.name = t.gid
            AND e.seq IS NULL) THEN 'unobserved'
    ELSE '' END"""
# Uses statement_timestamp(), because clock_timestamp() is volatile and prevents an index scan.
CANDIDATES = f"""
SELECT t.gid, t.created_at, {RETAIN_REASON},
    t.key IS NOT NULL AND b.elsewhere
        AND t.ended_at >= clock_timestamp() - %(peer_retention_ms)s * interval '1 millisecond',
    b.seqs, b.usings, concord_electorate(t), t.period
FROM concord_transaction t CROSS JOIN LATERAL (
    SELECT coalesce(bool_or(node <> t.node), false) AS elsewhere,
        array_agg(seq::int ORDER BY seq) FILTER (WHERE node = t.node) AS seqs,
        array_agg("using"::text ORDER BY seq) FILTER (WHERE node = t.node) AS usings
    FROM concord_branch WHERE transaction_id = t.gid
) b
WHERE t.created_at < statement_timestamp() - %(retention_ms)s * interval '1 millisecond'
    AND t.node = %(node)s AND (t.created_at, t.gid) > (%(after_time)s::timestamptz, %(after_gid)s)
ORDER BY t.created_at, t.gid LIMIT %(limit)s
"""  # noqa: S608
# A transaction with an idempotency key loses its violations too, because they would hide those of a
# later transaction with the same key.
DELETE = f"""
WITH old AS (
    SELECT t.gid, t.key FROM concord_transaction t
    WHERE t.gid = ANY(%(gids)s::text[]) AND {RETAIN_REASON} = ''
    ORDER BY t.gid FOR UPDATE SKIP LOCKED
), branches AS (
    DELETE FROM concord_branch b USING old WHERE b.transaction_id = old.gid
), events AS (
    DELETE FROM concord_event_row e USING old WHERE e.object = 'transaction' AND e.name = old.gid
), records AS (
    DELETE FROM concord_transaction_record r USING old WHERE r.gid = old.gid
), violations AS (
    DELETE FROM concord_violation v USING old
    WHERE v.verdict = 'atomicity' AND v.gid = old.gid AND old.key IS NOT NULL
), rows AS (
    DELETE FROM concord_transaction t USING old WHERE t.gid = old.gid RETURNING t.gid
) SELECT gid FROM rows
"""  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneCandidate:
    """A transaction that the pruner considers for deletion because of its age.

    It began longer ago than the TRANSACTIONS["RETENTION"] setting, but may still be needed.
    """

    gid: str
    began_at: datetime
    retained: RetainReason | None
    """Why the transaction must be kept, or None if it can be pruned."""
    branches: tuple[tuple[str, str], ...]
    """The database alias and branch gid of each of its branches on this node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedScan:
    """The result of searching this project's databases for branches that are still prepared.

    `prepared` has the ids of those branches. `unreachable` has the aliases of the databases that
    could not be searched.
    """

    prepared: frozenset[str]
    unreachable: frozenset[str]


class TransactionPruner:
    """Deletes this project's transactions whose retention period is over, oldest first.

    It scans them repeatedly in batches, and skips those that are still needed.
    """

    def __init__(self) -> None:
        self._after: PruneCandidate | None = None

    def step(self) -> int:
        """Examine the next batch of old transactions, and delete those that can be pruned.

        Return how many were examined; 0 means that a full pass is complete. Raises the errors of
        `database.run` for the coordinator's database.
        """
        batch = candidates(after=self._after)
        self._after = batch[-1] if batch else None
        prunable = [each for each in batch if each.retained is None]
        if prunable:
            logger.info("Pruned %s transactions.", _prune(prunable))
        return len(batch)


def candidates(*, after: PruneCandidate | None = None, limit: int = PAGE) -> list[PruneCandidate]:
    """Return this node's transactions that are older than the retention period, oldest first."""
    settings = conf.current()
    retention_ms = settings.transactions.retention_ms
    values = {
        "retention_ms": retention_ms,
        "peer_retention_ms": PEER_RETENTION_FACTOR * retention_ms,
        "node": settings.node,
        "after_time": "-infinity" if after is None else after.began_at,
        "after_gid": "" if after is None else after.gid,
        "limit": limit,
    }
    rows = database.rows(settings.transactions.using, CANDIDATES, values)
    scan = _scan_prepared({using for row in rows if not row[2] for using in row[5] or ()})
    return [_candidate(row, scan) for row in rows]


def _scan_prepared(aliases: set[str]) -> PreparedScan:
    prepared, unreachable = set[str](), set[str]()
    for using in aliases & set(connections.databases):
        if connections[using].vendor != "postgresql":
            continue
        try:
            prepared |= {each.branch_gid for each in orphans.prepared(using)}
            # The witness row of an imported commit is the decision that such a branch needs.
            with Sessions() as sessions:
                names = [branch.name for branch in records.prepared(sessions, using)]
            prepared |= {records.key_of(name.gid, name.seq) for name in names}
        except (Obstacle, StatementError, *UNREACHABLE) as error:
            logger.warning("Cannot prune transactions that use database %s: %s", using, error)
            unreachable.add(using)
    return PreparedScan(prepared=frozenset(prepared), unreachable=frozenset(unreachable))


def _candidate(row: Sequence[Any], scan: PreparedScan) -> PruneCandidate:
    gid, began_at, reason, awaits_peers, seqs, usings, voters, period = row
    quorum = None if voters is None else QuorumSpec(branches=voters, period=period)
    branches = tuple(
        (using, branch_gid(gid, seq, quorum))
        for seq, using in zip(seqs or (), usings or (), strict=True)
    )
    retained = RetainReason(reason) if reason else None
    if retained is None and awaits_peers:
        retained = RetainReason.ELSEWHERE
    if retained is None and any(branch in scan.prepared for _, branch in branches):
        retained = RetainReason.PREPARED
    if retained is None and any(using in scan.unreachable for using, _ in branches):
        retained = RetainReason.UNSEEN
    return PruneCandidate(gid=gid, began_at=began_at, retained=retained, branches=branches)


def _prune(prunable: Sequence[PruneCandidate]) -> int:
    unreachable = _prune_branches(prunable)
    hit("forget.branches.after")
    gids = [
        each.gid for each in prunable if not any(using in unreachable for using, _ in each.branches)
    ]
    settings = conf.current().transactions
    # If a power failure undoes this delete, the rows are simply pruned again.
    with read_committed(settings.using):
        params = {"gids": gids, "retention_ms": settings.retention_ms}
        rows = database.rows(settings.using, DELETE, params)
        deleted = {gid for (gid,) in rows}
        hit("forget.batches.before")
        database.run(settings.using, record_moves.remove_named(PACKED_RECORDS, deleted))
        named_events.delete_packed(settings.using, "transaction", deleted)
    hit("forget.rows.after")
    return len(deleted)


def _prune_branches(prunable: Sequence[PruneCandidate]) -> set[str]:
    """Delete the rows that record how these transactions' branches finished.

    These are the witness and barrier rows in the participants' databases. Return the aliases of the
    databases in which the delete failed.
    """
    by_database: dict[str, list[str]] = {}
    for each in prunable:
        for using, branch in each.branches:
            by_database.setdefault(using, []).append(branch)
    unreachable = set[str]()
    for using, branches in sorted(by_database.items()):
        if using not in connections.databases:
            continue  # the alias was removed from the settings, so no branch can run there
        try:
            with translate_connection_errors(using):
                for table in (Witness, Barrier):
                    table.objects.using(using).filter(branch_gid__in=branches).delete()
        except (django.db.Error, CoordinationError) as error:
            logger.warning(
                "Cannot delete the records of old transaction branches in database %s: %s",
                using,
                error,
            )
            connections[using].close()
            unreachable.add(using)
    return unreachable
