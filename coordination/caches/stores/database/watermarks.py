"""Locks and updates the rows that record a write-back cache's flush progress (watermarks).

The cache's journal of changes is split into shards. Each shard's row records how far its changes
have been written to the database.
"""

from collections.abc import Collection, Iterable

from django.db import connections

from coordination.caches.stores.database.bulk_upsert import BulkUpsert, Row
from coordination.caches.stores.tables import CacheWatermark

UPDATED_FIELDS = ("token", "number", "at_us", "written", "lost")
# Raw SQL, because Django takes longer to build this query than PostgreSQL takes to run it.
_LOCK = """
SELECT * FROM concord_cache_watermark WHERE journal = %s AND shard IN ({shards}) ORDER BY shard
"""


def lock_rows(using: str, journal: str, shards: Collection[int]) -> dict[int, CacheWatermark]:
    """Lock and return the `CacheWatermark` row of each of these journal shards, creating missing
    rows.

    Each row records how far its shard has been flushed. The locks last until the commit.
    """
    connection, rows = connections[using], CacheWatermark.objects.using(using)
    lock = _LOCK.format(shards=", ".join(map(str, shards)))
    if connection.features.has_select_for_update:
        lock += connection.ops.for_update_sql()
    by_shard = {watermark.shard: watermark for watermark in rows.raw(lock, [journal])}
    if len(by_shard) < len(shards):
        missing = sorted(set(shards) - set(by_shard))
        rows.bulk_create(
            [CacheWatermark(journal=journal, shard=shard) for shard in missing],
            ignore_conflicts=True,
        )
        by_shard = {watermark.shard: watermark for watermark in rows.raw(lock, [journal])}
    return by_shard


def save_rows(using: str, watermarks: Iterable[CacheWatermark]) -> None:
    """Save `CacheWatermark` rows, which record how far each journal shard has been flushed.

    The rows must come from `lock_rows`.
    """
    # Django's bulk_update takes ten times as long.
    upsert = BulkUpsert(CacheWatermark, CacheWatermark._meta.pk, UPDATED_FIELDS)
    every_field = tuple(range(len(UPDATED_FIELDS)))
    rows = [
        Row(watermark.pk, [getattr(watermark, name) for name in UPDATED_FIELDS], every_field)
        for watermark in watermarks
    ]
    upsert.run(connections[using], rows)
