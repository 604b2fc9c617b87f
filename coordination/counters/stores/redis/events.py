"""Reads counter events from Redis streams.

The counters are spread over a fixed number of groups (shards), each with its own stream. A position
in a stream is an entry's timestamp.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from coordination.base.observer.event_import.redis_streams import read_streams, timestamp_id
from coordination.base.observer.event_import.streams import StreamEntry, entry_checksum
from coordination.connections.redis.store import RedisStore
from coordination.counters.core.types import CounterReading, TombstoneReading
from coordination.counters.stores.event_source import (
    CounterChangeEvent,
    CounterShardKey,
    CounterStreamEntry,
    CounterStreamPage,
)
from coordination.counters.stores.redis.store import (
    EVENTS_KEPT,
    SHARDS,
    TOMBSTONE_SIGN,
    shard_of,
    shard_prefix,
)
from coordination.kernel.events import parse_event_data
from coordination.kernel.json_values import INTEGER_MAX
from coordination.kernel.timestamps import checked_us

STREAM_KEYS = tuple(f"{shard_prefix(shard)}events" for shard in range(SHARDS))


class RedisCounterEvents:
    """Reads the change events and current values of the counters in one Redis store.

    Implements `CounterEventSource`.
    """

    shards = SHARDS

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self._store = store

    def shard_of(self, name: str) -> int:
        return shard_of(name)

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, CounterStreamPage]:
        streams = {
            shard: (STREAM_KEYS[shard], timestamp_id(position)) for shard, position in after.items()
        }
        return read_streams(self._store, streams, _parse_entry, limit=limit, kept=EVENTS_KEPT)

    def live(self) -> Iterator[str]:
        for page in self._store.keys("concord:{counter-*}:value:*"):
            cells = [CounterShardKey(key.decode().partition("}:value:")[2]) for key in page]
            stored = self.states(cells) if cells else {}
            for cell in cells:
                if not isinstance(stored.get(cell), TombstoneReading):
                    yield cell.name

    def states(self, cells: Sequence[CounterShardKey]) -> Mapping[CounterShardKey, CounterReading]:
        """Return the value and version of each requested counter that exists, in one round trip."""
        keys = [f"{shard_prefix(shard_of(cell.name))}value:{cell.name}" for cell in cells]
        # Unlike GET, MGET does not fail for a key of the wrong type.
        replies = self._store.pipeline([("MGET", key) for key in keys])
        readings: dict[CounterShardKey, CounterReading] = {}
        for cell, (reply,) in zip(cells, replies, strict=True):
            if reply is not None:
                readings[cell] = _reading(reply)
        return readings


def _reading(stored: bytes) -> CounterReading:
    try:
        value, version = stored.split(b" ")
        if version.startswith(TOMBSTONE_SIGN):
            return TombstoneReading(int(value), int(version))
        return CounterReading(int(value), int(version))
    except ValueError:
        # Concord did not write this key. Return a version that no counter can have.
        return CounterReading(0, -1)


def _parse_entry(id_: bytes, packed: bytes) -> CounterStreamEntry:
    return StreamEntry(int(id_.partition(b"-")[0]), entry_checksum(packed), _event(packed))


def _event(packed: bytes) -> CounterChangeEvent | None:
    try:
        kind, _object, name, at_us, node, id_, version, data = packed.decode().split("\n", 7)
        note = parse_event_data(data)
        before, after = int(note.pop("before")), int(note.pop("after"))
        event = CounterChangeEvent(
            kind, name, checked_us(int(at_us)), node, id_, int(version), before, after, note
        )
    except ValueError, OverflowError, KeyError, TypeError:
        return None
    # No valid name has a brace, which would make the key of its record ambiguous.
    readable = 0 < event.version <= INTEGER_MAX and "{" not in name and "}" not in name
    return event if readable else None
