"""Reads the values of the Prometheus metrics.

Apart from the health status, this takes one database round trip and one Redis round trip.
Unfinished transactions are read from the coordinator's own tables instead of the observer's
records, so that they are reported even while no observer is running.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from coordination import conf
from coordination.base.observer import metric_totals
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.verdict_state import VerdictState
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import CoordinationError
from coordination.health.api import read_health, unfinished_commits
from coordination.health.types import Health
from coordination.transactions.diagnostics.stuck_transactions import IS_STUCK
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind, ProcessStatus

DEADLINE_MS: Final = 5_000
QUEUES_MAX: Final = 1_000
"""The maximum number of queues in the metrics, because each adds several time series.

Queues that hold messages come first, and then those that were used last.
"""
UNFINISHED_MAX: Final = 10_000
"""The maximum number of unfinished transactions that are counted, so that the query stays cheap
during an outage.
"""

_AGE = "extract(epoch FROM clock_timestamp() - {})::float8"
# Only unfinished transactions have a `next_at`. One in the past shows how late the sweeper is.
# A saga's step commits at once and holds no locks, so it is never in doubt.
UNFINISHED: Final = f"""
SELECT count(*), max({_AGE.format("created_at")}),
    count(*) FILTER (WHERE prepared_at IS NOT NULL), max({_AGE.format("prepared_at")}),
    count(*) FILTER (WHERE {IS_STUCK}),
    greatest(0, max({_AGE.format("next_at")}))
FROM (
    SELECT t.*, CASE WHEN outcome IS NULL THEN (
        SELECT min(voted_at) FROM concord_branch b
        WHERE b.transaction_id = t.gid AND vote = 'yes' AND actual IS NULL AND mode <> 'saga'
    ) END AS prepared_at
    FROM concord_transaction t WHERE next_at IS NOT NULL LIMIT %s
) AS unfinished
"""  # noqa: S608
OBSERVED: Final = f"SELECT {_AGE.format('updated_at')} FROM concord_cursor WHERE name = %s"  # noqa: S608
VERDICTS: Final = f"""
SELECT name, violations, state, {_AGE.format("checked_at")}, period_s
FROM concord_verdict ORDER BY name
"""  # noqa: S608
LOCKS: Final = f"""
SELECT store, kind,
    coalesce(sum(holding) FILTER (WHERE until > clock_timestamp()), 0)::bigint,
    sum(waiting)::bigint,
    max({_AGE.format("waiting_since")})
FROM concord_lock_record WHERE until > statement_timestamp() OR waiting > 0
GROUP BY store, kind ORDER BY store, kind
"""  # noqa: S608
QUEUES: Final = f"""
SELECT store, name, ready, delayed, in_flight, dead, {_AGE.format("oldest_at")},
    published, acked, died, expired, retried + died
FROM concord_queue_record WHERE seen_at IS NOT NULL
ORDER BY ready + delayed + in_flight + dead = 0, event_at DESC NULLS LAST, key LIMIT %s
"""  # noqa: S608
CACHES: Final = """
SELECT key, hits, fetched - absent, absent,
    (journal->>'journal')::bigint, (journal->>'oldest_s')::float8
FROM concord_cache_record ORDER BY key
"""


class UnfinishedTransactionMetrics(NamedTuple):
    """Counts of unfinished transactions, with the age of the oldest ones in seconds."""

    total: int
    oldest_s: float | None
    in_doubt: int
    """The number of transactions that have a prepared branch but no outcome."""
    in_doubt_s: float | None
    stuck: int
    overdue_s: float | None
    """How many seconds the sweeper (the recovery process) is behind on unfinished transactions."""


class VerdictMetrics(NamedTuple):
    """The latest result of checking one of Concord's guarantees, such as atomicity."""

    name: str
    violations: int
    """The number of unacknowledged violations."""
    state: VerdictState


class LockMetrics(NamedTuple):
    """The totals for all locks of one kind in one store."""

    store: str
    kind: str
    held: int
    waiting: int
    oldest_s: float | None


class QueueMetrics(NamedTuple):
    """The metrics of one queue.

    `published`, `acked`, `died` (dead-lettered), `expired` and `failed` (attempts) are running
    totals, or None if the store keeps no totals.
    """

    store: str
    name: str
    ready: int
    delayed: int
    in_flight: int
    dead: int
    oldest_s: float | None
    published: int | None
    acked: int | None
    died: int | None
    expired: int | None
    failed: int | None


class CacheMetrics(NamedTuple):
    """The reads of one cache: hits in the process, hits in Redis, and misses."""

    key: str
    copies: int
    fetched: int
    absent: int
    unflushed: int | None
    """The number of changes not yet written to the database. None if this is not a write-back
    cache.
    """
    unflushed_s: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricsSnapshot:
    """The values of all metrics at one point in time."""

    health: Health
    totals: Mapping[str, int]
    unfinished: UnfinishedTransactionMetrics
    silent_s: float | None
    """Seconds since an observer process last recorded its progress, or None if none ever has."""
    verdicts: tuple[VerdictMetrics, ...]
    locks: tuple[LockMetrics, ...]
    queues: tuple[QueueMetrics, ...]
    caches: tuple[CacheMetrics, ...]
    workers: Mapping[str, int] | None
    """The number of workers for each Celery queue, or None if unknown. A queue stays listed with 0
    for an hour after the last heartbeat of its last worker.
    """
    task_workers: Sequence[ProcessStatus] = ()
    """The last report of each running worker of Django's tasks."""


def read() -> MetricsSnapshot:
    """Read the current values of all metrics.

    Raises StatementError, ConnectionLost or StoreUnavailable if the database query fails.
    """
    settings = conf.current().transactions
    replies = database.run(
        settings.using,
        Statement(metric_totals.READ),
        Statement(UNFINISHED, (settings.stuck_ms, settings.resend_after_ms, UNFINISHED_MAX)),
        Statement(OBSERVED, (FEED_CURSOR,)),
        Statement(VERDICTS),
        Statement(LOCKS),
        Statement(QUEUES, (QUEUES_MAX,)),
        Statement(CACHES),
        deadline_ms=DEADLINE_MS,
    )
    rows: Iterator[list[tuple[Any, ...]]] = iter([reply.rows for reply in replies])
    heartbeats = _read_heartbeats()
    running = [last.report for last in heartbeats or () if not last.is_silent]
    health = read_health()
    return MetricsSnapshot(
        health=health,
        totals=dict(next(rows)),
        unfinished=_with_commits(UnfinishedTransactionMetrics(*next(rows)[0])),
        silent_s=next((row[0] for row in next(rows)), None),
        verdicts=tuple(
            VerdictMetrics(name, violations, VerdictState(state).after(age_s, period=period_s))
            for name, violations, state, age_s, period_s in next(rows)
        ),
        locks=tuple(LockMetrics(*row) for row in next(rows)),
        queues=tuple(QueueMetrics(*row) for row in next(rows)),
        caches=tuple(CacheMetrics(*row) for row in next(rows)),
        workers=None if heartbeats is None else _count_workers(heartbeats),
        task_workers=[report for report in running if report.kind is ProcessKind.PERFORM],
    )


def _with_commits(stored: UnfinishedTransactionMetrics) -> UnfinishedTransactionMetrics:
    """Add the commits of blocks, which the coordinator knows only once they have ended."""
    commits = unfinished_commits()
    if not commits:
        return stored
    limits = conf.current().transactions
    ages_s = [commit.age_ms / 1000 for commit in commits]
    undecided_s = [commit.age_ms / 1000 for commit in commits if commit.outcome is None]
    stuck = sum(
        commit.is_stuck(stuck_ms=limits.stuck_ms, late_ms=limits.resend_after_ms)
        for commit in commits
    )
    return stored._replace(
        total=stored.total + len(commits),
        oldest_s=max([stored.oldest_s or 0, *ages_s]),
        in_doubt=stored.in_doubt + len(undecided_s),
        in_doubt_s=max([stored.in_doubt_s or 0, *undecided_s]),
        stuck=stored.stuck + stuck,
    )


def _read_heartbeats() -> Sequence[LastHeartbeat] | None:
    if (worker_registry := get_heartbeat_store()) is None:
        return None
    try:
        return worker_registry.read()
    except CoordinationError:
        return None


def _count_workers(heartbeats: Sequence[LastHeartbeat]) -> Mapping[str, int]:
    counts: Counter[str] = Counter()
    for each in heartbeats:
        counts.update(dict.fromkeys(each.report.queues, 0 if each.is_silent else 1))
    return counts
