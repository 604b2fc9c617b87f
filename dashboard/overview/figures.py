"""Computes the summary numbers on the dashboard's overview page.

They cover locks, counters, queues, caches and workers, each only if the project uses them.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final, Literal

from django.db.models import Max, Q, Sum
from django.utils.translation import gettext_lazy as _

from coordination.caches.observe.records import CacheBucket, CacheRecord
from coordination.locks.observe.records import LockGrant, LockRecord, LockRefusal
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.observe.records import QueueBucket, QueueRecord
from coordination.translatable import Text
from coordination.workers.heartbeats.types import ProcessStatus

from ..counters import queries as counter_queries
from ..database import aggregate_each, count_of, query_timeout
from ..event_log.changes import until_changed
from ..format.timestamps import epoch_ms
from ..limits import CACHE_SILENT_MS, SIDE_READ_S
from ..lists.conditions import time_at
from ..wait_graph import queries as wait_graph_queries
from ..workers import queries as worker_queries
from .background_reads import BackgroundReads
from .last_readings import FigureReading, LastReadings
from .unused_pages import is_task_queue

_BUCKET_MS: Final = 10_000
_RATE_WINDOW_S: Final = 30
_HOUR_MS: Final = 3_600_000
_HEARTBEATS: Final = BackgroundReads[list[ProcessStatus]](SIDE_READ_S)


@dataclass(frozen=True, slots=True)
class Figure:
    """One labelled number. None means unknown."""

    label: Text
    value: float | None
    unit: Literal["count", "capped", "rate", "percent", "micros"] = "count"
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
    last_read_ms: int | None
    """When the figures were read, if they are outdated."""


_READINGS: Final = LastReadings[tuple[Figure, ...]]()
_NEVER_READ: Final = (Figure(_("Unknown"), None),)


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
        reading = _READINGS.read(page, partial(read, as_of_ms))
        figures = _NEVER_READ if reading.value is None else reading.value
        groups.append(FigureGroup(page, icon, title, figures, reading.last_read_ms))
    processes = live_processes()
    figures = _worker_figures(processes.value or [])
    groups.append(FigureGroup("workers", "workers", _("Workers"), figures, processes.last_read_ms))
    return tuple(group for group in groups if group.figures)


def live_processes() -> FigureReading[list[ProcessStatus]]:
    """Return the status that each running process sent with its last heartbeat."""
    return _HEARTBEATS.read({"heartbeats": worker_queries.live_reports})["heartbeats"]


def _rate_window(column: str, as_of_ms: int) -> Q:
    """Return a filter on the time `column` for the period over which per-second rates are averaged.

    The period lasts `_RATE_WINDOW_S`, and ends at `as_of_ms` rounded down to ten seconds.
    """
    end_ms = as_of_ms // _BUCKET_MS * _BUCKET_MS
    start, end = time_at(ms=end_ms - _RATE_WINDOW_S * 1000), time_at(ms=end_ms)
    return Q(**{f"{column}__gte": start, f"{column}__lt": end})


@until_changed("locks")
def _lock_figures(as_of_ms: int) -> tuple[Figure, ...]:
    records = LockRecord.objects.all()
    recent = LockGrant.objects.filter(_rate_window("granted_at", as_of_ms))
    rejected = LockRefusal.objects.filter(at__gte=time_at(ms=as_of_ms - _HOUR_MS))
    found = aggregate_each(
        used=count_of(records, 1),
        held=count_of(records.filter(until__gt=time_at(ms=as_of_ms), holding__gt=0)),
        waiters=("sum(waiting)", records.filter(waiting__gt=0).values("waiting")),
        grants=("count(*) + coalesce(sum(omitted), 0)", recent.values("omitted")),
        stale_writes=count_of(rejected.exclude(what="release")),
    )
    if not found["used"]:
        return ()
    return (
        Figure(_("Held"), found["held"]),
        Figure(_("Waiters"), found["waiters"] or 0),
        Figure(_("Grants"), _per_second(found["grants"]), "rate"),
        Figure(_("Deadlocks"), len(wait_graph_queries.current_deadlocks()), alarm="bad"),
        Figure(_("Stale writes rejected, 1 h"), found["stale_writes"]),
    )


def _counter_figures(as_of_ms: int) -> tuple[Figure, ...]:
    counts = counter_queries.count_by_state(as_of_ms)
    if not (total := sum(count for state, count in counts.items() if state != "deleted")):
        return ()
    return (
        Figure(_("Total"), total, "capped"),
        Figure(_("Counting"), counts["counting"], "capped"),
        Figure(_("At bound"), counts["at_bound"], "capped"),
    )


@until_changed("queues")
def _queue_figures(as_of_ms: int) -> tuple[Figure, ...]:
    is_letters = Q(key__endswith=DEAD_LETTER_SUFFIX)
    is_tasks = is_task_queue()  # tasks have a panel of their own
    queues = QueueRecord.objects.exclude(is_letters | is_tasks)
    buckets = QueueBucket.objects.filter(_rate_window("start", as_of_ms))
    buckets = buckets.exclude(is_letters | is_tasks)
    found = aggregate_each(
        used=count_of(QueueRecord.objects.exclude(is_tasks), 1),
        ready=("sum(ready)", queues.values("ready")),
        in_flight=("sum(in_flight)", queues.values("in_flight")),
        dead=(
            "json_agg(json_build_array(store, key, dead_letter, dead))",
            queues.filter(dead__gt=0),
        ),
        published=("sum(published)", buckets.values("published")),
        acked=("sum(acked)", buckets.values("acked")),
    )
    if not found["used"]:
        return ()
    # Several queues can share one dead-letter queue, and each reports all of its messages.
    dead = {(store, letters or key): count for store, key, letters, count in found["dead"] or ()}
    return (
        Figure(_("Ready"), int(found["ready"] or 0)),
        Figure(_("In flight"), int(found["in_flight"] or 0)),
        Figure(_("Published"), _per_second(found["published"]), "rate"),
        Figure(_("Acked"), _per_second(found["acked"]), "rate"),
        Figure(_("Dead letters"), sum(dead.values()), alarm="wait"),
    )


def _per_second(count: int | None) -> float | None:
    return None if count is None else int(count) / _RATE_WINDOW_S


@until_changed("caches")
def _cache_figures(as_of_ms: int) -> tuple[Figure, ...]:
    with query_timeout() as using:
        records = list(CacheRecord.objects.using(using).values_list("journal", "seen_at"))
        if not records:
            return ()
        buckets = CacheBucket.objects.using(using).filter(_rate_window("start", as_of_ms))
        recent = buckets.aggregate(
            local=Sum("hits", default=0), remote=Sum("fetched", default=0), stale=Max("stale_us")
        )
    reads = recent["local"] + recent["remote"]
    journals = [(journal, epoch_ms(seen_at) or 0) for journal, seen_at in records if journal]
    is_known = all(as_of_ms - seen_ms <= CACHE_SILENT_MS for _journal, seen_ms in journals)
    unflushed = sum(journal["journal"] for journal, _seen_ms in journals) if is_known else None
    return (
        Figure(_("Reads"), _per_second(reads), "rate"),
        Figure(_("Local hit rate"), 100 * recent["local"] / reads if reads else None, "percent"),
        Figure(_("Highest staleness"), recent["stale"], "micros"),
        *([Figure(_("Unflushed writes"), unflushed)] if journals else ()),
    )


def _worker_figures(reports: list[ProcessStatus]) -> tuple[Figure, ...]:
    if not reports:
        return ()
    workers = [report for report in reports if report.counts_tasks]
    return (
        Figure(_("Processes online"), len(reports)),
        Figure(_("Task slots"), sum(each.slots for each in workers)),
        # These include Celery's tasks, so their labels differ from those of the Tasks panel.
        Figure(_("Slots in use"), sum(each.busy for each in workers)),
        Figure(_("Throughput"), sum(each.rate for each in workers), "rate"),
    )
