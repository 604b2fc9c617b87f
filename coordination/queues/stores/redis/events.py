"""Reads queue events from Redis streams.

The queues are spread over a fixed number of groups (shards), each with its own stream. A position
in a stream is an entry id, packed into an integer.
"""

from __future__ import annotations

from collections.abc import Mapping

from coordination.base.observer.event_import.redis_streams import read_streams
from coordination.base.observer.event_import.streams import StreamEntry, entry_checksum
from coordination.connections.redis.store import RedisStore
from coordination.queues.core.events import QueueChange, parse_event
from coordination.queues.stores.event_source import (
    QueueEventEntry,
    QueueEventPage,
    with_original_checksum,
)
from coordination.queues.stores.redis.keys import SHARDS, events_key

STREAM_KEYS = tuple(map(events_key, range(SHARDS)))
STREAM_LENGTH = 20_000
"""The minimum number of events that a Redis stream keeps when `lua/prelude.lua` trims it."""
NUMBER_BITS = 20
"""The number of low bits that hold the sequence number when a Redis stream entry id
(`<milliseconds>-<sequence number>`) is packed into one integer. The sequence number stays below
2^20.
"""


class RedisQueueEvents:
    """The queue events of one Redis store. Implements `QueueEventSource`."""

    shards = SHARDS

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self._store = store

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, QueueEventPage]:
        """Read the next queue events from each shard's Redis stream.

        `after` maps each shard to the position of the last event already read.
        """
        streams = {
            shard: (STREAM_KEYS[shard], id_of(position)) for shard, position in after.items()
        }
        return read_streams(self._store, streams, _stream_entry, limit=limit, kept=STREAM_LENGTH)


def id_of(position: int) -> str:
    """Return the id of the stream entry at a position."""
    return f"{position >> NUMBER_BITS}-{position & ((1 << NUMBER_BITS) - 1)}"


def _stream_entry(id_: bytes, packed: bytes) -> QueueEventEntry:
    stamp, _, number = id_.partition(b"-")
    position = int(stamp) << NUMBER_BITS | int(number)
    return with_original_checksum(StreamEntry(position, entry_checksum(packed), _event(packed)))


def _event(packed: bytes) -> QueueChange | None:
    try:
        return parse_event(packed.decode())
    except ValueError, OverflowError:
        return None
