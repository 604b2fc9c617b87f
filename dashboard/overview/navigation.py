"""Counts objects, such as locks, and problems shown in the dashboard's navigation menu."""

from __future__ import annotations

from typing import Any, Final

from coordination.caches.observe.records import CacheRecord
from coordination.counters.observe.records import CounterRecord
from coordination.health.api import read_health
from coordination.health.causes import Cause
from coordination.health.object_findings import ALL_PROCESSES, ScopeKind, object_findings
from coordination.health.rules.celery_problems import AWAITED_STATES
from coordination.health.types import Health
from coordination.locks.observe.records import LockRecord
from coordination.queues.observe.records import QueueRecord
from coordination.transactions.endings.queries import has_endings
from coordination.transactions.observe.records import TransactionRecord

from ..database import aggregate_each, count_of, query_timeout
from ..event_log.changes import until_changed
from ..format.guarantee_descriptions import COUNTING, EXCLUSION
from ..format.problems import with_symptoms
from ..limits import COUNT_MAX, VIOLATION_ROWS
from ..transactions.queries import in_doubt_records
from ..verdicts.queries import open_violations
from ..wait_graph import queries as wait_graph_queries
from .figures import live_processes
from .unused_pages import is_task_queue, task_queue_prefixes

NAVIGATION_COUNT_KEYS: Final[tuple[str, ...]] = (
    "doubt",
    "broken",
    "disputed",
    "miscounted",
    "deadlocks",
    "queues",
    "caches",
    "workers",
    "total_locks",
    "total_counters",
    "total_queues",
    "total_caches",
    "total_transactions",
    "total_workers",
    "message_queues",
    "commits",
    "failed_tasks",
    "stranded_tasks",
)


def navigation_counts(as_of_ms: int) -> dict[str, int]:
    """Return the counts shown in the navigation menu, from the same data as the overview page.

    Raises:
        QueryTimeoutError: A query took too long.
    """
    health = read_health()
    scopes = [scope for finding in object_findings(health) for scope in finding.scopes]
    queues = {key for kind, key in scopes if kind is ScopeKind.QUEUE}
    caches = {key for kind, key in scopes if kind is ScopeKind.CACHE}
    records = count_records(as_of_ms)
    return {key: records[key] for key in NAVIGATION_COUNT_KEYS if key in records} | {
        "queues": len(queues.union(records["disputed_queues"] or ())),
        "caches": len(caches.union(records["disputed_caches"] or ())),
        "deadlocks": len(wait_graph_queries.current_deadlocks()),
        "workers": scopes.count(ALL_PROCESSES),
        "total_workers": _count_processes(),
        "failed_tasks": _count_failed_tasks(health),
        "stranded_tasks": sum(
            problem.params["count"]
            for problem in with_symptoms(health)
            if problem.cause in (*AWAITED_STATES, Cause.CELERY_TASKS_FAILED)
        ),
    }


def _count_processes() -> int:
    processes = live_processes()
    is_current = processes.last_read_ms is None  # the menu has no room for an age
    return len(processes.value or ()) if is_current else 0


def _count_failed_tasks(health: Health) -> int:
    """Add up the failed tasks that the overview's problems and notices report."""
    prefixes = task_queue_prefixes()
    return sum(
        problem.params["count"]
        for problem in with_symptoms(health)
        if problem.cause is Cause.DEAD_LETTERS and problem.subject.startswith(prefixes)
    )


@until_changed()
def count_records(as_of_ms: int) -> dict[str, Any]:
    """Return the totals that the menu and the overview share. May raise QueryTimeoutError."""
    in_doubt, violations, most = in_doubt_records(as_of_ms), open_violations(), COUNT_MAX + 1
    totals = aggregate_each(
        doubt=count_of(in_doubt, most),
        doubt_since=("min(begun_at)", in_doubt.values("begun_at")[:1]),
        broken=count_of(violations, VIOLATION_ROWS),
        disputed=count_of(violations.filter(verdict=EXCLUSION), VIOLATION_ROWS),
        miscounted=count_of(violations.filter(verdict=COUNTING), VIOLATION_ROWS),
        disputed_queues=("array_agg(key)", QueueRecord.objects.exclude(disputed="").values("key")),
        disputed_caches=("array_agg(key)", CacheRecord.objects.exclude(disputed="").values("key")),
        total_locks=count_of(LockRecord.objects.all(), most),
        total_counters=count_of(CounterRecord.objects.filter(shard=0), most),
        total_queues=count_of(QueueRecord.objects.all(), most),
        message_queues=count_of(QueueRecord.objects.exclude(is_task_queue()), 1),
        total_caches=count_of(CacheRecord.objects.all(), most),
        total_transactions=count_of(TransactionRecord.objects.all(), most),
    )
    with query_timeout():  # a commit that failed early has no transaction record
        return totals | {"commits": int(totals["total_transactions"] > 0 or has_endings())}
