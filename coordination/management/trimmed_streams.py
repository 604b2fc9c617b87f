"""Lists the event streams in Redis that `concord observe` trims."""

from __future__ import annotations

from coordination import conf, registry
from coordination.base.observer import feed
from coordination.base.observer.trimming.policy import StreamGroup
from coordination.base.observer.trimming.trimmer import StoreStreams, StreamTrimmer
from coordination.counters.core.types import RETRY_TTL_MS
from coordination.counters.stores.redis import events as counters
from coordination.fencing.stores.redis import store as fenced
from coordination.locks.stores.redis import events as locks
from coordination.queues.stores.redis import events as queues
from coordination.versions.stores.redis import store as optimistic


def make_trimmer(using: str, aliases: list[str]) -> StreamTrimmer:
    """Return the trimmer of the Redis stores `aliases`, whose cursors are in `using`. No I/O."""
    return StreamTrimmer(using, [_streams_of(alias) for alias in aliases])


def _streams_of(alias: str) -> StoreStreams:
    settings, store = conf.current(), registry.redis_store(alias)
    groups = [
        StreamGroup(keys=locks.STREAM_KEYS, object_type="lock"),
        StreamGroup(
            keys=counters.STREAM_KEYS,
            object_type="counter",
            tail=1_000,  # `Counter.history()` reads the stream.
            retry_ms=max(RETRY_TTL_MS, store.deadline_ms),
        ),
        StreamGroup(
            keys=queues.STREAM_KEYS, object_type="queue", id_of=queues.id_of, ticks_per_ms=1
        ),
        StreamGroup(keys=[f"{shard}events" for shard in (*fenced.PREFIXES, *optimistic.PREFIXES)]),
    ]
    if alias == settings.transactions.mailbox:
        groups.append(StreamGroup(keys=[feed.stream_key(settings.node)], tail=feed.ENTRIES_MAX))
    return StoreStreams(store, groups)
