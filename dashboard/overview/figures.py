"""Computes the summary numbers on the dashboard's overview page.

They cover locks, counters, queues, caches and workers, each only if the project uses them.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from django.db.models import Count, Max, Q, Sum
from django.utils.translation import gettext_lazy as _

from coordination.caches.observe.records import CacheBucket, CacheRecord
from coordination.locks.observe.records import LockGrant, LockRecord, LockRefusal
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.observe.records import QueueBucket, QueueRecord
from coordination.translatable import Text
from coordination.workers.types import ProcessKind, ProcessStatus

from ..counters import queries as counter_queries
from ..database import QueryTimeoutError, query_timeout
from ..limits import SIDE_READ_S
from ..lists.conditions import time_at
from ..wait_graph import queries as wait_graph_queries
from ..workers import queries as worker_queries
from .background_reads import BackgroundReads

_BUCKET_MS: Final = 10_000
_RATE_WINDOW_S: Final = 30
_HOUR_MS: Final = 3_600_000
_HEARTBEATS: Final = BackgroundReads[list[ProcessStatus] | None](SIDE_READ_S)


@dataclass(frozen=True, slots=True)
class Figure:
    """One labelled number. None means unknown."""

    label: Text
    value: float | None
    unit: Literal["count", "rate", "percent", "micros"] = "count"
    """The value's unit. While the observer's records are out of date, only counts are shown."""
    alarm: str = ""
    """The colour (`bad` or `wait`) that highlights the value if it is not zero. Empty for none."""


@dataclass(frozen=True, slots=True)
class FigureGroup:
    """The overview's numbers for one kind of object, such as locks.

    `page` is the URL name of the page that lists those objects.
    """

    page: str
    icon: str
    title: Text
    figures: tuple[Figure, ...]


def read_figures(as_of_ms: int) -> tuple[FigureGroup, ...]:
    """Return the overview page's statistics for locks, counters, queues, caches and workers.

    A group is left out if the project has no objects of that kind.
    """
    groups = []
    for page, icon, title, read in (
        ("locks", "lock", _("Locks"), _lock_figures),
        ("counters", "counter", _("Counters"), _counter_figures),
        ("queues", "queue", _("Queues"), _queue_figures),
        ("caches", "cache", _("Caches"), _cache_figures),
    ):
        try:
            figures = read(as_of_ms)
        except QueryTimeoutError:
            figures = (Figure(_("The query timed out"), None),)
        groups.append(FigureGroup(page, icon, title, figures))
    groups.append(FigureGroup("workers", "workers", _("Workers"), _worker_figures()))
    return tuple(group for group in groups if group.figures)


def live_processes() -> list[ProcessStatus] | None:
    """Return the status that each running process sent with its last heartbeat.

    Return None if the heartbeats cannot be read, or not in time.
    """
    return _HEARTBEATS.read({"heartbeats": worker_queries.live_reports}).get("heartbeats")


def _rate_window(column: str, as_of_ms: int) -> Q:
    """Return a filter on the time `column` for the period over which per-second rates are averaged.

    The period lasts `_RATE_WINDOW_S`, and ends at `as_of_ms` rounded down to ten seconds.
    """
    end_ms = as_of_ms // _BUCKET_MS * _BUCKET_MS
    start, end = time_at(ms=end_ms - _RATE_WINDOW_S * 1000), time_at(ms=end_ms)
    return Q(**{f"{column}__gte": start, f"{column}__lt": end})


def _lock_figures(as_of_ms: int) -> tuple[Figure, ...]:
    with query_timeout() as using:
        records = LockRecord.objects.using(using)
        if not records.exists():
            return ()
        held = records.filter(until__gt=time_at(ms=as_of_ms), holding__gt=0).count()
        waiters = records.filter(waiting__gt=0).aggregate(sum=Sum("waiting", default=0))["sum"]
        recent = LockGrant.objects.using(using).filter(_rate_window("granted_at", as_of_ms))
        grants = recent.aggregate(sum=Count("id") + Sum("omitted", default=0))["sum"]
        rejected = LockRefusal.objects.using(using).filter(at__gte=time_at(ms=as_of_ms - _HOUR_MS))
        stale_writes = rejected.exclude(what="release").count()
    return (
        Figure(_("Held"), held),
        Figure(_("Waiters"), waiters),
        Figure(_("Grants"), grants / _RATE_WINDOW_S, "rate"),
        Figure(_("Deadlocks"), len(wait_graph_queries.current_deadlocks()), alarm="bad"),
        Figure(_("Stale writes rejected, 1 h"), stale_writes),
    )


def _counter_figures(as_of_ms: int) -> tuple[Figure, ...]:
    counts = counter_queries.count_by_state(as_of_ms)
    if not (total := sum(counts.values())):
        return ()
    return (
        Figure(_("Total"), total),
        Figure(_("Counting"), counts["counting"]),
        Figure(_("At bound"), counts["at_bound"]),
    )


def _queue_figures(as_of_ms: int) -> tuple[Figure, ...]:
    is_letters = Q(key__endswith=DEAD_LETTER_SUFFIX)
    with query_timeout() as using:
        depth = QueueRecord.objects.using(using).aggregate(
            queues=Count("key"),
            waiting=Sum("ready", filter=~is_letters, default=0),
            reserved=Sum("in_flight", filter=~is_letters, default=0),
        )
        if not depth["queues"]:
            return ()
        # Several queues can share one dead-letter queue, and each reports all of its messages.
        sources = QueueRecord.objects.using(using).filter(~is_letters, dead__gt=0)
        dead = {
            (store, letters or key): count
            for store, key, letters, count in sources.values_list(
                "store", "key", "dead_letter", "dead"
            )
        }
        buckets = QueueBucket.objects.using(using).filter(_rate_window("start", as_of_ms))
        traffic = buckets.exclude(is_letters).aggregate(
            incoming=Sum("published"), outgoing=Sum("acked")
        )
    return (
        Figure(_("Ready"), depth["waiting"]),
        Figure(_("In flight"), depth["reserved"]),
        Figure(_("Published"), _per_second(traffic["incoming"]), "rate"),
        Figure(_("Acked"), _per_second(traffic["outgoing"]), "rate"),
        Figure(_("Dead letters"), sum(dead.values()), alarm="wait"),
    )


def _per_second(count: int | None) -> float | None:
    return None if count is None else int(count) / _RATE_WINDOW_S


def _cache_figures(as_of_ms: int) -> tuple[Figure, ...]:
    with query_timeout() as using:
        journals = list(CacheRecord.objects.using(using).values_list("journal", flat=True))
        if not journals:
            return ()
        buckets = CacheBucket.objects.using(using).filter(_rate_window("start", as_of_ms))
        recent = buckets.aggregate(
            local=Sum("hits", default=0), remote=Sum("fetched", default=0), stale=Max("stale_us")
        )
    reads = recent["local"] + recent["remote"]
    unflushed = [journal["journal"] for journal in journals if journal]
    return (
        Figure(_("Reads"), _per_second(reads), "rate"),
        Figure(_("Local hit rate"), 100 * recent["local"] / reads if reads else None, "percent"),
        Figure(_("Highest staleness"), recent["stale"], "micros"),
        *([Figure(_("Unflushed writes"), sum(unflushed))] if unflushed else ()),
    )


def _worker_figures() -> tuple[Figure, ...]:
    if not (reports := live_processes()):
        return ()
    workers = [report for report in reports if report.kind is ProcessKind.WORKER]
    return (
        Figure(_("Processes online"), len(reports)),
        Figure(_("Task slots"), sum(each.slots for each in workers)),
        Figure(_("Running tasks"), sum(each.busy for each in workers)),
        Figure(_("Tasks"), sum(each.rate for each in workers), "rate"),
    )
