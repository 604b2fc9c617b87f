"""Counts where a write-back cache's writes are stored now, in order to detect lost writes.

A write is acknowledged once Redis has accepted it. The counts always add up:

acknowledged = in the database + in the journal + dead letters + missing
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from django.db.models import QuerySet

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.stores.redis.store import SHARDS
from coordination.caches.stores.redis.write_back.journal import ShardCounts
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
    """The number of writes that have been flushed to the database.

    A write also counts if a later change of the same key was flushed in its place.
    """
    journal: int
    dead: int
    """The number of writes that the cache's SOURCE rejected; see `dead_letters`.

    A rejected write no longer counts once a later change of the same key has been flushed.
    """
    missing: int
    """The number of acknowledged writes that are not in the database, the journal or a dead letter.

    This is 0 unless Redis lost data in a failure that the DURABILITY setting does not cover.
    """
    oldest_s: float
    """The age in seconds of the oldest write that is still waiting in the journal to be flushed."""


def balance(cache: WriteBackCache) -> Balance:
    """Count how many of the cache's writes are flushed, still in the journal, rejected or lost.

    The counts come from both Redis and the database, so they are read again if a flush commits in
    between. Raises StoreUnavailable if that happens on every attempt, or if Redis or the database
    does not respond.
    """
    with database_reads(cache.tiers.source_adapter.using):
        for _ in range(ATTEMPTS):
            before = _watermarks(cache)
            counts = cache.tiers.journal.count_entries(
                {shard: watermark[0] for shard, watermark in before.items()}
            )
            dead = dead_letters(cache).count()
            if _watermarks(cache) == before:
                return _add_up(before, counts, dead)
    raise StoreUnavailable(
        f"Cannot count the pending and flushed changes of cache {cache.tiers.name!r}: a flush to "
        "the database committed during every attempt to count. Try again later.",
        store=cache.tiers.name,
    )


def dead_letters(cache: WriteBackCache) -> "QuerySet[CacheDeadLetter]":
    """Return the writes that the cache's backing storage (SOURCE) rejected, with the reasons."""
    from coordination.caches.stores.tables import CacheDeadLetter

    rows = CacheDeadLetter.objects.using(cache.tiers.source_adapter.using)
    return rows.filter(journal=cache.tiers.journal.name())


def _watermarks(cache: WriteBackCache) -> dict[int, Any]:
    from coordination.caches.stores.tables import CacheWatermark

    rows = CacheWatermark.objects.using(cache.tiers.source_adapter.using)
    watermarks = rows.filter(journal=cache.tiers.journal.name())
    return {
        shard: values
        for shard, *values in watermarks.values_list("shard", "number", "at_us", "written", "lost")
    }


def _add_up(watermarks: dict[int, Any], counts: list[ShardCounts], dead: int) -> Balance:
    flushed = lost = missing = 0
    for shard in range(SHARDS):
        _, _, written, shard_lost = watermarks.get(shard, (0, 0, 0, 0))
        flushed += written - shard_lost
        lost += shard_lost
        missing += counts[shard].written - written - counts[shard].unflushed
    return Balance(
        acknowledged=sum(each.written for each in counts),
        database=flushed - dead,
        journal=sum(each.unflushed for each in counts),
        dead=dead,
        missing=missing + lost,
        oldest_s=max(each.oldest_ms for each in counts) / 1000,
    )
