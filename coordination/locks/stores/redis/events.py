"""Reads lock events from Redis, so that they can be copied into the database's event log.

Locks are spread over shards, each with one Redis stream. An event's position in its shard is the id
of its stream entry.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from coordination.base.observer.event_import.redis_streams import read_streams, timestamp_id
from coordination.base.observer.event_import.streams import StreamEntry, entry_checksum
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError
from coordination.locks.core.events import LockEvent, parse_packed
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.stores.event_source import (
    PARSE_ERRORS,
    UNREADABLE,
    LockEventPage,
    LockSnapshot,
    LockStreamEntry,
    StoredHolder,
    StoredLock,
    stored_holders,
)
from coordination.locks.stores.redis.store import (
    LUA,
    SHARDS,
    STREAM_LENGTH,
    keys_of,
    parse_claimants,
    parse_info,
    shard_of,
    shard_prefix,
)

STREAM_KEYS = tuple(f"{shard_prefix(shard)}events" for shard in range(SHARDS))
TOKEN_MAX = 2**63 - 1
STORE_WIDE_NAME = "*"
"""The placeholder for the resource name in events that concern the whole store. No resource can
have this name, and the importer skips these events.
"""


class RedisLockEvents:
    """Implements `LockEventSource` for Redis."""

    shards = SHARDS

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self._store = store
        self._info = store.script(LUA.source("info"))

    def shard_of(self, resource: Resource) -> int:
        return shard_of(resource.name)

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        streams = {
            shard: (STREAM_KEYS[shard], timestamp_id(position)) for shard, position in after.items()
        }
        return read_streams(self._store, streams, _stream_entry, limit=limit, kept=STREAM_LENGTH)

    def live(self) -> Iterator[Resource]:
        for page in self._store.keys("concord:{lock-*", of_type="hash"):
            for key in page:
                if (resource := _resource_of(key)) is not None:
                    yield resource

    def stored(self, resources: Sequence[Resource]) -> list[StoredLock]:
        replies = self._store.pipeline([("HGETALL", keys_of(each)[0]) for each in resources])
        return [StoredLock(_holders(reply)) for reply in replies]

    def snapshots(self, resources: Sequence[Resource]) -> list[LockSnapshot]:
        """Return the current state of the resources, in one round trip."""
        calls = [(keys_of(each), (each.kind, each.name, "")) for each in resources]
        snapshots = []
        for resource, reply in zip(resources, self._info.many(calls), strict=True):
            if not isinstance(reply, CoordinationError):
                with suppress(*PARSE_ERRORS):
                    info = parse_info(self.alias, resource, reply)
                    snapshots.append(LockSnapshot(position=_position(reply[3]), info=info))
        return snapshots


def _holders(reply: Sequence[bytes]) -> list[StoredHolder]:
    try:
        return stored_holders(parse_claimants(reply))
    except PARSE_ERRORS:
        return [UNREADABLE]


def _position(id_: bytes) -> int:
    return int(id_.partition(b"-")[0])


def _stream_entry(id_: bytes, packed: bytes) -> LockStreamEntry:
    position = _position(id_)
    event = _event(packed, position)
    ignored = event is not None and event.resource.name == STORE_WIDE_NAME
    return StreamEntry(position, entry_checksum(packed), event, ignored)


def _event(packed: bytes, position: int) -> LockEvent | None:
    try:
        event = parse_packed(packed.decode(), stamp=position)
    except ValueError, OverflowError:
        return None
    return event if 0 <= event.token <= TOKEN_MAX else None


def _resource_of(key: bytes) -> Resource | None:
    """Return the resource whose holders or waiters the Redis `key` stores, or else None."""
    parts = key.decode(errors="replace").partition("}:")[2].split(":", 2)
    if len(parts) < 3 or parts[0] not in ("held", "waiting") or parts[1] not in set(ResourceKind):
        return None
    return Resource(ResourceKind(parts[1]), parts[2])
