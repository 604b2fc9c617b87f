"""Counts where a write-back cache's writes are stored now, in order to detect lost writes.

A write is acknowledged once Redis has accepted it. The counts always add up:

acknowledged = in the database + in the journal + dead letters + missing
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from django.db.models import QuerySet

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.core.journal_check import JournalState, ShardState, Watermark
from coordination.exceptions import StoreUnavailable

if TYPE_CHECKING:
    from coordination.caches.stores.tables import CacheDeadLetter

ATTEMPTS = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Balance:
    """Counts of a write-back cache's acknowledged writes, by where each is stored now.

    Two writes of the same key count as two.
    """

    acknowledged: int
    database: int
    """Writes that were flushed, or replaced by a later flushed change of their key."""
    journal: int
    dead: int
    """Writes that the source rejected, until a later change of their key is flushed."""
    missing: int
    """Writes that Redis lost, in a failure that DURABILITY does not cover.

    If Redis lost its counts too, this covers only the writes that the observer had seen.
    """
    oldest_s: float
    """The age in seconds of the oldest unflushed write."""


def balance(cache: WriteBackCache) -> Balance:
    """Count how many of the cache's writes are flushed, still in the journal, rejected or lost.

    Raises StoreUnavailable if Redis or the database does not respond.
    """
    return add_up(*read_journal(cache))


def read_journal(cache: WriteBackCache) -> tuple[JournalState, int]:
    """Return the state of the cache's journal and its number of dead letters."""
    journal, unflushed = cache.tiers.journal, Watermark()
    with database_reads(cache.tiers.source_adapter.using):
        for _ in range(ATTEMPTS):
            header = journal.header()
            dead = _dead_letters_of(cache, header[0]).count()
            before = read_watermarks(cache, header[0])
            counts = journal.count_entries(before)
            after = read_watermarks(cache, header[0])
            shards = [
                ShardState(each, before.get(shard, unflushed), after.get(shard, unflushed))
                for shard, each in enumerate(counts)
            ]
            # A loss that a flusher found in between could be counted twice.
            is_stable = all(each.before.lost == each.after.lost for each in shards)
            if is_stable and journal.header() == header:
                return JournalState(*header, shards), dead
    raise StoreUnavailable(
        f"Cannot count the pending and flushed changes of cache {cache.tiers.name!r}: a flusher "
        "found lost changes during every attempt to count. Try again later.",
        store=cache.tiers.name,
    )


def dead_letters(cache: WriteBackCache) -> QuerySet[CacheDeadLetter]:
    """Return the writes that the cache's SOURCE rejected, with the reasons."""
    return _dead_letters_of(cache, cache.tiers.journal.name())


def _dead_letters_of(cache: WriteBackCache, journal: str) -> QuerySet[CacheDeadLetter]:
    from coordination.caches.stores.tables import CacheDeadLetter

    rows = CacheDeadLetter.objects.using(cache.tiers.source_adapter.using)
    return rows.filter(journal=journal)


def read_watermarks(cache: WriteBackCache, journal: str) -> dict[int, Watermark]:
    """Return how far each shard of the journal with this id has been flushed."""
    from coordination.caches.stores.tables import CacheWatermark

    rows = CacheWatermark.objects.using(cache.tiers.source_adapter.using).filter(journal=journal)
    return {row[0]: Watermark(*row[1:]) for row in rows.values_list("shard", *Watermark._fields)}


def add_up(state: JournalState, dead: int) -> Balance:
    """Return the balance of a journal that has `dead` dead letters."""
    shards = state.shards
    acknowledged = state.forgotten + sum(each.counts.written + each.ahead for each in shards)
    missing = state.forgotten + sum(each.missing for each in shards)
    unflushed = sum(each.counts.unflushed for each in shards)
    return Balance(
        acknowledged=acknowledged,
        database=acknowledged - unflushed - dead - missing,
        journal=unflushed,
        dead=dead,
        missing=missing,
        oldest_s=max(each.counts.at_us - each.counts.oldest_us for each in shards) // 1000 / 1000,
    )
