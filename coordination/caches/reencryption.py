"""The places that hold cache values, for `concord reencrypt`."""

import json
from collections.abc import Callable
from functools import partial

from django.db.models import QuerySet

from coordination.caches.backends.write_back import WriteBackTiers
from coordination.caches.client.aliases import tiers_by_alias
from coordination.caches.client.tiers import Tiers
from coordination.caches.core.types import cache_context
from coordination.caches.stores.redis.store import (
    LUA,
    SHARDS,
    RedisValueStore,
    escape_glob,
)
from coordination.caches.stores.redis.write_back.journal import WriteBackJournal
from coordination.caches.stores.tables import CacheDeadLetter
from coordination.connections.django_db.deadlines import atomic_with_deadline
from coordination.security.redis_scan import scan_keys
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import visit_bytes, visit_json_text

ENTRIES = 50


def locations() -> list[ValueLocation]:
    """Return the places in which `concord reencrypt` looks for cached values.

    These are each cache's values in Redis and its write-back journal, followed by the dead-letter
    tables. Scan them in this order, because a payload can be copied from each place to the next.
    """
    caches: dict[tuple[str, str], tuple[str, Tiers]] = {}
    for alias, tiers in tiers_by_alias().items():
        caches.setdefault((tiers.location, tiers.name), (alias, tiers))
    scans: dict[str, Callable[[str | None, bool], ScannedBatch]] = {}
    databases = set()
    for alias, tiers in caches.values():
        scans[f"values of cache {alias}"] = partial(_scan_values, tiers.values)
        if isinstance(tiers, WriteBackTiers):
            scans[f"journal of cache {alias}"] = partial(_scan_journal, tiers.journal)
            databases.add(tiers.source_adapter.using)
    for using in sorted(databases):
        scans[f"cache dead letters in database {using}"] = partial(_scan_dead_letters, using)
    return [ValueLocation(name=name, scan=scan) for name, scan in scans.items()]


def _scan_values(values: RedisValueStore, cursor: str | None, rewrite: bool) -> ScannedBatch:
    store, prefix = values.store, f"{values.prefix}value:".encode()
    script = store.script(LUA.source("reencrypt"))

    def replace(key: bytes, old: bytes, new: bytes) -> bytes | None:
        current: bytes | None = script((key,), (old, new))
        return current

    keys, cursor = scan_keys(store, escape_glob(prefix) + b"*", cursor, prefixes=[values.prefix])
    batch = ScannedBatch(cursor=cursor)
    for key in keys:
        if (stored := store.call("GET", key)) is not None:
            payload, context = stored.partition(b"\n")[2], cache_context(key.removeprefix(prefix))
            visit_bytes(
                batch, payload, context, partial(replace, key, payload) if rewrite else None
            )
    return batch


def _scan_journal(journal: WriteBackJournal, cursor: str | None, _: bool) -> ScannedBatch:
    """Count which encryption keys one page of the journal's unflushed changes uses.

    The changes are not re-encrypted, because Redis cannot rewrite the entries of a stream.
    """
    shard, after = map(int, (cursor or "0:0").split(":"))
    entries = journal.read_from(shard, after + 1, limit=ENTRIES)
    shard, after = (shard, entries[-1].number) if len(entries) == ENTRIES else (shard + 1, 0)
    batch = ScannedBatch(cursor=f"{shard}:{after}" if shard < SHARDS else None)
    for entry in entries:
        if entry.payload is not None:
            visit_bytes(batch, entry.payload, cache_context(entry.key), None)
    return batch


def _scan_dead_letters(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    rows = CacheDeadLetter.objects.using(using)
    with atomic_with_deadline(using):
        page = list(rows.filter(pk__gt=int(cursor or 0)).order_by("pk")[:ENTRIES])
    batch = ScannedBatch(cursor=str(page[-1].pk) if len(page) == ENTRIES else None)
    for letter in page:
        # A later change of the key gets a new row, so the number identifies the payload.
        row = rows.filter(pk=letter.pk, number=letter.number)
        context = cache_context(letter.key.encode())
        if letter.payload is not None:
            replace = partial(_replace_payload, row) if rewrite else None
            visit_bytes(batch, bytes(letter.payload), context, replace)
        reason = letter.reason if letter.is_encrypted else json.dumps(letter.reason)
        visit_json_text(batch, reason, context, partial(_replace_reason, row) if rewrite else None)
    return batch


def _replace_payload(row: QuerySet[CacheDeadLetter], new: bytes) -> bytes | None:
    with atomic_with_deadline(row.db):
        return new if row.update(payload=new) else None


def _replace_reason(row: QuerySet[CacheDeadLetter], new: str) -> str | None:
    with atomic_with_deadline(row.db):
        return new if row.update(reason=CacheDeadLetter.reason_column(json.loads(new))) else None
