"""Counts objects, such as locks, and problems shown in the dashboard's navigation menu."""

from __future__ import annotations

from typing import Final

from django.db.models import Model, QuerySet

from coordination.caches.observe.records import CacheRecord
from coordination.counters.observe.records import CounterRecord
from coordination.health.api import read_health
from coordination.health.causes import QUEUE_CAUSES
from coordination.health.types import Cause
from coordination.locks.observe.records import LockRecord
from coordination.queues.observe.records import QueueRecord
from coordination.transactions.observe.records import TransactionRecord

from ..database import query_timeout
from ..format.guarantee_descriptions import COUNTING, EXCLUSION
from ..format.problems import WORKER_CAUSES, with_symptoms
from ..limits import COUNT_MAX
from ..verdicts.queries import count_open_violations, list_violations
from ..wait_graph import queries as wait_graph_queries
from .figures import live_processes
from .transaction_rates import summarize_in_doubt

NAVIGATION_COUNT_KEYS: Final = (
    *("doubt", "broken", "disputed", "miscounted", "deadlocks", "queues", "caches", "workers"),
    *("total_locks", "total_counters", "total_queues", "total_caches", "total_transactions"),
    "total_workers",
)


def navigation_counts(as_of_ms: int) -> dict[str, int]:
    """Return the counts shown in the navigation menu, from the same data as the overview page.

    Raises:
        QueryTimeoutError: A query took too long.
    """
    problems = {problem.key for problem in with_symptoms(read_health())}
    queues = {subject for cause, subject in problems if cause in QUEUE_CAUSES}
    caches = {subject for cause, subject in problems if cause is Cause.CACHE_UNFLUSHED}
    with query_timeout() as using:
        counts = {
            "doubt": summarize_in_doubt(using, as_of_ms).count,
            "broken": count_open_violations(),
            "disputed": len(list_violations(EXCLUSION, open_only=True)),
            "miscounted": len(list_violations(COUNTING, open_only=True)),
            "queues": len(queues | _disputed_keys(QueueRecord.objects.using(using))),
            "caches": len(caches | _disputed_keys(CacheRecord.objects.using(using))),
            "total_locks": _total(LockRecord.objects.using(using)),
            "total_counters": _total(CounterRecord.objects.using(using).filter(shard=0)),
            "total_queues": _total(QueueRecord.objects.using(using)),
            "total_caches": _total(CacheRecord.objects.using(using)),
            "total_transactions": _total(TransactionRecord.objects.using(using)),
        }
    return counts | {
        "deadlocks": len(wait_graph_queries.current_deadlocks()),
        "workers": sum(cause in WORKER_CAUSES for cause, _ in problems),
        "total_workers": len(live_processes() or ()),
    }


def _disputed_keys(records: QuerySet[QueueRecord] | QuerySet[CacheRecord]) -> set[str]:
    return set(records.exclude(disputed="").values_list("key", flat=True))


def _total(records: QuerySet[Model]) -> int:
    return records.order_by()[: COUNT_MAX + 1].count()
