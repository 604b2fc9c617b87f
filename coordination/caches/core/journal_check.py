"""Compares a write-back journal with the database's watermarks, and with its own earlier state.

The fields of the tuples here are stored by position in `CacheRecord.journal`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple


class Watermark(NamedTuple):
    """How far one shard is flushed. `CacheWatermark` describes the fields."""

    number: int = 0
    at_us: int = 0
    written: int = 0
    lost: int = 0


class ShardCounts(NamedTuple):
    """The entry counts of one journal shard in Redis at `at_us`."""

    written: int
    unflushed: int
    passed: int
    """How many entries were written before the oldest unflushed one."""
    oldest_us: int
    at_us: int


class ShardState(NamedTuple):
    """A shard's counts, with its watermark from just before and just after they were read."""

    counts: ShardCounts
    before: Watermark
    after: Watermark

    @property
    def ahead(self) -> int:
        """The number of changes that are in the database although Redis has forgotten them."""
        return max(0, self.before.written - self.counts.passed)

    @property
    def missing(self) -> int:
        """The number of changes that Redis counted and that are nowhere; negative for a surplus."""
        written, unflushed, passed, *_ = self.counts
        return self.after.lost + max(0, passed - self.after.written) + written - passed - unflushed


class JournalState(NamedTuple):
    """One reading of a whole journal."""

    name: str
    forgotten: int
    """The unflushed changes that Redis has lost together with their counts."""
    rewinds: int
    """How often a flusher has found that a shard's count went back."""
    shards: Sequence[ShardState]

    @classmethod
    def from_json(cls, saved: Sequence[Any]) -> JournalState:
        """Rebuild a state from the lists that JSON makes of it."""
        name, forgotten, rewinds, rows = saved
        shards = [
            ShardState(ShardCounts(*counts), Watermark(*before), Watermark(*after))
            for counts, before, after in rows
        ]
        return cls(name, forgotten, rewinds, shards)


def redis_went_back(old: JournalState, new: JournalState) -> bool:
    """Return whether Redis has forgotten changes, flushed or not, between two readings."""
    if old.name not in ("", new.name):
        return any(shard.counts.written for shard in old.shards)
    # A flusher notices only at the shard's next change, which may be long after the auditor did.
    was_known = any(shard.ahead for shard in old.shards)
    return (new.rewinds > old.rewinds and not was_known) or any(
        now.counts.written < was.counts.written or now.ahead > was.ahead
        for was, now in zip(old.shards, new.shards, strict=True)
    )


def database_went_back(old: JournalState, new: JournalState) -> bool:
    """Return whether the database has forgotten a flush between two readings."""
    return old.name == new.name and any(
        now.after.number < was.after.number and now.after.at_us < was.after.at_us
        for was, now in zip(old.shards, new.shards, strict=True)
    )


def count_forgotten(old: JournalState, new: JournalState, flushed: Mapping[int, Watermark]) -> int:
    """Return how many of `old`'s unflushed changes are now in neither Redis nor the database.

    `flushed` has the current watermarks of the journal `old.name`, by shard.
    """
    total = 0
    for shard, (was, now) in enumerate(zip(old.shards, new.shards, strict=True)):
        watermark, seen_us = flushed.get(shard, Watermark()), was.counts.at_us
        if watermark.at_us > seen_us:
            continue  # A later change was flushed, so the earlier ones may have been too.
        kept = now.counts.passed if now.counts.oldest_us > seen_us else now.counts.written
        if old.name != new.name and now.after.at_us > seen_us:
            kept = now.after.lost
        lost = was.counts.written - max(kept, watermark.written)
        total += max(0, min(lost, was.counts.unflushed))
    return total
