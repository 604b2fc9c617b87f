"""Queries for the cache pages. A project has few caches, so all of them are read at once."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from coordination.caches.observe.records import CacheBucket, CacheRecord

from ..database import query_timeout, records_alias
from ..event_log.changes import until_changed
from ..format.timestamps import epoch_ms
from ..limits import CACHE_BUCKETS
from ..lists.conditions import time_at
from ..lists.pagination import columns
from .rows import BUCKET_MS, CacheBucketRow, CacheRow

_COLUMNS: Final = columns(CacheRecord)
_STAT_COLUMNS: Final = ("hits", "fetched", "absent", "stale_us", "bound_us", "lag_us")


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheProcesses:
    """The latest statistics of each process that reads a cache, for the cache's detail page."""

    processes: tuple[Mapping[str, Any], ...]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {"processes": list(self.processes)}


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheDetail:
    """All data of one cache's page."""

    row: CacheRow
    related: CacheProcesses


@until_changed("caches")
def all_caches(now_ms: int) -> tuple[CacheRow, ...]:
    """Return all caches: those with an unacknowledged guarantee violation first, then by name.

    May raise QueryTimeoutError.
    """
    with query_timeout() as using:
        records = CacheRecord.objects.using(using).values(*_COLUMNS)
        rows = [CacheRow.from_record(row) for row in records]
        buckets_by_key = recent_buckets([row.key for row in rows], now_ms=now_ms)
    rows.sort(key=lambda row: (not row.disputed, row.key))
    return tuple(row.with_buckets(buckets_by_key.get(row.key, ())) for row in rows)


def cache_detail(key: str, now_ms: int) -> CacheDetail | None:
    """Return a cache's data, or None if it has no record. May raise QueryTimeoutError."""
    row = next((row for row in all_caches(now_ms) if row.key == key), None)
    if row is None:
        return None
    related = CacheProcesses(processes=tuple(each.to_json() for each in row.processes))
    return CacheDetail(row=row, related=related)


def list_json(now_ms: int) -> dict[str, Any]:
    """Return all caches as the JSON document that the WebSocket sends to the list page."""
    return {"rows": [row.to_json() for row in all_caches(now_ms)]}


def recent_buckets(keys: Iterable[str], *, now_ms: int) -> Mapping[str, tuple[CacheBucketRow, ...]]:
    """Return each cache's statistics for the last complete ten-second intervals, oldest first.

    An interval without a record had no reads.
    """
    end_ms = now_ms // BUCKET_MS * BUCKET_MS
    start_ms = end_ms - CACHE_BUCKETS * BUCKET_MS
    records = CacheBucket.objects.using(records_alias()).filter(
        key__in=list(keys), start__gte=time_at(ms=start_ms), start__lt=time_at(ms=end_ms)
    )
    cache_detail: dict[str, dict[int, CacheBucketRow]] = {}
    for row in records.values("key", "start", *_STAT_COLUMNS):
        at_ms = epoch_ms(row["start"]) or 0
        values = {column: row[column] for column in _STAT_COLUMNS}
        cache_detail.setdefault(row["key"], {})[at_ms] = CacheBucketRow(at_ms=at_ms, **values)
    times = range(start_ms, end_ms, BUCKET_MS)
    return {
        key: tuple(rows.get(at_ms) or CacheBucketRow(at_ms=at_ms) for at_ms in times)
        for key, rows in cache_detail.items()
    }
