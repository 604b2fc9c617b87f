"""Defines the time intervals (buckets) in which statistics such as commit counts are kept.

It also adds up short buckets into longer ones, which are kept for longer. Does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

BUCKET_S: Final = 10
"""The length of the shortest bucket. It must match the buckets of queue and cache statistics."""
RETENTION_S: Final[Mapping[int, int]] = {
    BUCKET_S: 3 * 3_600,
    60: 26 * 3_600,
    600: 8 * 86_400,
    3_600: 31 * 86_400,
}
"""Maps the length of a time bucket of statistics to how long it is kept, both in seconds.

One time series has 4,536 buckets in all.
"""
OBJECTS_MAX: Final = 50
"""The maximum number of queues that get their own statistics in each time bucket.

The most active queues are chosen. The same limit applies to caches, and to Celery's queues.
"""
TOTAL: Final = ""
"""The `key` of a bucket that holds the totals for all objects of one kind, such as all queues."""

SUMS: Final = (
    "committed",
    "aborted",
    "decide_ms",
    "grants",
    "waits",
    "deadlocks",
    "stale_writes",
    "changes",
    "published",
    "acked",
    "sampled_s",
    "hits",
    "fetched",
    "runs",
    "failures",
    "started",
    "wait_ms",
)
"""The measurements that are added when buckets are merged."""
PEAKS: Final = (
    "decide_ms_max",
    "in_doubt",
    "backlog",
    "dead",
    "stale_us",
    "activity",
    "wait_ms_max",
    "oldest_ms",
)
"""The measurements that keep their maximum, not their sum, when buckets are merged."""
MEASUREMENTS: Final = (*SUMS, *PEAKS)

Measurements = Mapping[str, int]
"""A bucket's values, keyed by the names in `MEASUREMENTS`. A missing name means unknown, not 0."""


class Primitive(StrEnum):
    """A kind of object, such as locks or queues, for which the dashboard has history charts."""

    TRANSACTIONS = "transactions"
    CELERY = "celery"
    LOCKS = "locks"
    COUNTERS = "counters"
    QUEUES = "queues"
    CACHES = "caches"


class BucketId(NamedTuple):
    """Identifies a bucket: the chart measurements of one time span.

    A bucket covers one queue, one cache, or all objects of one kind, such as all locks. `start_s`
    is in seconds since the epoch.
    """

    primitive: Primitive
    key: str
    start_s: int
    length_s: int = BUCKET_S


Buckets = dict[BucketId, Measurements]


def round_down(seconds: int, length_s: int = BUCKET_S) -> int:
    """Return the start of the bucket that contains the time `seconds`."""
    return seconds - seconds % length_s


def merge(first: Measurements, second: Measurements) -> Measurements:
    """Combine the chart measurements of two time periods into one set of measurements."""
    merged = dict(first)
    for name, value in second.items():
        known = merged.get(name, 0)
        merged[name] = max(known, value) if name in PEAKS else known + value
    return merged


def collect(parts: Iterable[tuple[BucketId, Measurements]]) -> Buckets:
    """Group (bucket id, measurements) pairs by bucket, and merge the measurements of each."""
    buckets: Buckets = {}
    for bucket, values in parts:
        buckets[bucket] = merge(buckets.get(bucket, {}), values)
    return buckets


def keep_most_active(buckets: Buckets) -> Buckets:
    """Keep only the statistics of the `OBJECTS_MAX` most active queues and caches in each period.

    Queues and caches are ranked separately. Buckets that hold totals are always kept.
    """
    kept: Buckets = {}
    counts: dict[BucketId, int] = {}
    for bucket in sorted(buckets, key=lambda each: (-buckets[each].get("activity", 0), each)):
        period = bucket._replace(key=TOTAL)
        counts[period] = counts.get(period, 0) + (bucket.key != TOTAL)
        if bucket.key == TOTAL or counts[period] <= OBJECTS_MAX:
            kept[bucket] = buckets[bucket]
    return kept


def roll_up(buckets: Buckets, now_s: int) -> Buckets:
    """Aggregate ten-second `buckets` of statistics into buckets of every length in `RETENTION_S`.

    Return the measurements to merge into the stored buckets. A bucket that is already too old to be
    kept is left out.
    """
    active = keep_most_active(buckets)
    return collect(
        (bucket._replace(start_s=start_s, length_s=length_s), values)
        for length_s, retention_s in RETENTION_S.items()
        for bucket, values in active.items()
        if (start_s := round_down(bucket.start_s, length_s)) >= now_s - retention_s
    )
