"""Immutable rows that describe a cache, built from its record and its latest statistics.

Timestamps are milliseconds since the epoch. Staleness and staleness bounds are microseconds. A
process reports statistics only while it reads from the cache, so a cache can be shown as idle even
though its Redis server is reachable.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, Self

from ..format.timestamps import epoch_ms
from ..limits import CACHE_IDLE_MS, CACHE_SILENT_MS, NEAR_BOUND, RECENT_BUCKETS

BUCKET_MS: Final = 10_000
"""The length of one statistics bucket. It must match `BUCKET_S` of the cache auditor."""
_BALANCE: Final = ("acknowledged", "database", "journal", "dead", "missing", "oldest_s")
_STEP_MS: Final = 4_000


class CacheState(StrEnum):
    """The staleness state that the pages display for a cache."""

    DISPUTED = "disputed"
    """A read returned a value that was more out of date than the cache allows, and no operator has
    acknowledged the violation.
    """
    UNKNOWN = "unknown"
    """The cache's Redis server or the observer has not responded recently."""
    GAP = "gap"
    """Invalidation messages were lost recently."""
    NEAR_BOUND = "near_bound"
    """A recent read was out of date by more than the fraction `NEAR_BOUND` of the cache's staleness
    bound.
    """
    WITHIN = "within"
    IDLE = "idle"
    """No process has reported reading from this cache recently."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheBucketRow:
    """A cache's read statistics for one time interval, as reported by its processes."""

    at_ms: int
    hits: int = 0
    fetched: int = 0
    absent: int = 0
    stale_us: int = 0
    bound_us: int = 0
    lag_us: int = 0

    def to_json(self) -> list[int]:
        """Return this object as JSON-serializable data."""
        return [
            self.at_ms,
            self.hits,
            self.fetched,
            self.absent,
            self.stale_us,
            self.bound_us,
            self.lag_us,
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessRow:
    """The latest report of one process that reads the cache."""

    name: str
    at_ms: int
    hits: int
    fetched: int
    copies: int
    bytes: int
    stale_us: int
    bound_us: int
    above: int
    gaps: int

    @classmethod
    def from_report(cls, name: str, report: Mapping[str, Any]) -> Self:
        """Build the row from a process's report."""
        fields = ("hits", "fetched", "copies", "bytes", "stale_us", "bound_us", "above", "gaps")
        values = {field: int(report[field]) for field in fields}
        return cls(name=name, at_ms=int(report["at_us"]) // 1_000, **values)

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {field: getattr(self, field) for field in self.__slots__}


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheRow:
    """One cache with its processes and statistics."""

    key: str
    name: str
    policy: str
    address: str
    max_staleness_ms: int
    seen_ms: int | None
    heard_ms: int | None
    above: int
    gaps: int
    gap_ms: int | None
    disputed: str
    journal: Mapping[str, Any] | None
    """For a write-back cache, the number of acknowledged writes in each place, such as the journal
    (the log of writes that wait to be flushed) or the database. None for other caches.
    """
    processes: tuple[ProcessRow, ...]
    buckets: tuple[CacheBucketRow, ...] = ()

    @classmethod
    def from_record(cls, row: Mapping[str, Any]) -> Self:
        """Build the row from a record's columns."""
        processes = (ProcessRow.from_report(*each) for each in sorted(row["processes"].items()))
        return cls(
            key=row["key"],
            name=row["name"],
            policy=row["policy"],
            address=row["address"],
            max_staleness_ms=row["max_staleness_ms"],
            seen_ms=epoch_ms(row["seen_at"]),
            heard_ms=epoch_ms(row["heard_at"]),
            above=row["above"],
            gaps=row["gaps"],
            gap_ms=epoch_ms(row["gap_at"]),
            disputed=row["disputed"],
            journal=row["journal"],
            processes=tuple(processes),
        )

    def with_buckets(self, buckets: Sequence[CacheBucketRow]) -> Self:
        """Return a copy of the row with the given statistics buckets."""
        return replace(self, buckets=tuple(buckets))

    @property
    def copies(self) -> int:
        """The total number of cached values that processes hold as local copies."""
        return sum(each.copies for each in self.processes)

    @property
    def recent(self) -> tuple[CacheBucketRow, ...]:
        """The statistics of the last few ten-second intervals, from which current rates are
        computed.
        """
        return self.buckets[-RECENT_BUCKETS:]

    @property
    def hit_share(self) -> float | None:
        """The share of recent reads that a local copy served, or None if there were no reads."""
        hits = sum(each.hits for each in self.recent)
        reads = hits + sum(each.fetched for each in self.recent)
        return hits / reads if reads else None

    @property
    def reads_per_s(self) -> float:
        """The recent rate of reads."""
        reads = sum(each.hits + each.fetched for each in self.recent)
        return reads * 1000 / (RECENT_BUCKETS * BUCKET_MS)

    @property
    def stale_us(self) -> int:
        """The highest staleness of any read in this row's statistics, in microseconds."""
        return max((each.stale_us for each in self.buckets), default=0)

    def state_at(self, now_ms: int) -> CacheState:
        """Return the state to display at `now_ms`."""
        if self.disputed:
            return CacheState.DISPUTED
        if self.seen_ms is None or now_ms - self.seen_ms > CACHE_SILENT_MS:
            return CacheState.UNKNOWN
        if self.gap_ms is not None and now_ms - self.gap_ms <= CACHE_IDLE_MS:
            return CacheState.GAP
        if self.heard_ms is None or now_ms - self.heard_ms > CACHE_IDLE_MS:
            return CacheState.IDLE
        staleness_us = max((each.stale_us for each in self.recent), default=0)
        near = staleness_us > self.max_staleness_ms * 1_000 * NEAR_BOUND
        return CacheState.NEAR_BOUND if near else CacheState.WITHIN

    def to_json(self) -> dict[str, Any]:
        """Return the row as the list page receives it.

        Timestamps are rounded down to a few seconds. Otherwise every poll would change and resend
        every row.
        """
        return {
            "id": self.key,
            "name": self.name,
            "policy": self.policy,
            "max_staleness": self.max_staleness_ms,
            "seen": _round_down(self.seen_ms),
            "heard": _round_down(self.heard_ms),
            "above": self.above,
            "gaps": self.gaps,
            "gap": self.gap_ms,
            "disputed": self.disputed,
            "journal": self.journal and {field: self.journal[field] for field in _BALANCE},
            "processes": len(self.processes),
            "copies": self.copies,
            "buckets": [each.to_json() for each in self.buckets],
        }

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row as the detail page receives it."""
        return self.to_json() | {"address": self.address}


def _round_down(ms: int | None) -> int | None:
    return None if ms is None else ms // _STEP_MS * _STEP_MS
