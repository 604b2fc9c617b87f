"""Lists and removes the tombstones of deleted counters in Redis."""

from collections.abc import Iterator, Sequence

from coordination.connections.redis.store import RedisStore
from coordination.counters.stores.redis.store import LUA, SHARDS, shard_of, tombstones_key
from coordination.counters.stores.tombstones import PAGE_TOMBSTONES, Tombstone
from coordination.exceptions import CoordinationError


class RedisCounterTombstones:
    """Implements `CounterTombstones` for Redis."""

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self._store = store
        self._list = store.script(LUA.source("list_tombstones"))
        self._remove = store.script(LUA.source("remove_tombstone"))

    def expired(self, age_ms: int) -> Iterator[Sequence[Tombstone]]:
        keys = [tombstones_key(shard) for shard in range(SHARDS)]
        existing = self._store.pipeline([("EXISTS", key) for key in keys])
        for key, exists in zip(keys, existing, strict=True):
            after_us = b"0"
            while exists and (rows := self._list((key,), (age_ms, after_us, PAGE_TOMBSTONES))):
                yield [Tombstone(name.decode(), int(version)) for name, version, _ in rows]
                after_us = rows[-1][-1]

    def remove(self, tombstones: Sequence[Tombstone]) -> list[str]:
        replies = self._remove.many(
            [
                ((tombstones_key(shard_of(name)),), (name, version))
                for name, version, _ in tombstones
            ]
        )
        removed = []
        for tombstone, reply in zip(tombstones, replies, strict=True):
            if isinstance(reply, CoordinationError):
                raise reply
            if reply:
                removed.append(tombstone.name)
        return removed
