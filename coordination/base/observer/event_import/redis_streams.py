"""Reads a Redis store's state-change events, so that the observer process can import them.

Each shard has one Redis stream, whose oldest entries are trimmed: by the writers at a cap, and by
the observers once they are imported (see `base.observer.trimming`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from coordination.base.observer.event_import.streams import (
    StreamEntry,
    StreamPage,
    TimestampedEvent,
)
from coordination.exceptions import NotSupportedByStore

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore


TRIMMED_FIELD: Final = "trimmed"
"""The field of `readers_key` that has the oldest id which trim.lua left in the stream."""


def timestamp_id(position: int) -> str:
    """Return the id of the entry at a position that is a time in microseconds."""
    return f"{position}-0"


def readers_key(stream: str) -> str:
    """Return the key of the hash that lists a stream's readers. It is in the stream's hash slot.

    It lacks the shard's prefix, because keys with that prefix show that a primitive is in use.
    """
    return f"concord:readers:{stream[stream.index('{') : stream.index('}') + 1]}"


def read_streams[EventT: TimestampedEvent](
    store: RedisStore,
    streams: Mapping[int, tuple[str, str]],
    parse_entry: Callable[[bytes, bytes], StreamEntry[EventT]],
    *,
    limit: int,
    kept: int,
) -> dict[int, StreamPage[EventT]]:
    """Read a page of events from each Redis stream (one stream per shard).

    Raises StoreUnavailable or OutcomeUnknown.

    Args:
        store: the Redis that holds the streams.
        streams: by shard, the key of its stream and the id of the first entry to read.
        parse_entry: parses an entry's id and the value of its only field. The value is empty if
            the entry was not written by Concord.
        limit: the most entries to read after the first one.
        kept: the length below which the writers never trim a stream.
    """
    replies = dict(zip(streams, _read(store, dict(streams.values()), limit + 1), strict=True))
    trimmed = {
        shard
        for shard, (key, first) in streams.items()
        if replies[shard]
        and replies[shard][0][0] != first.encode()
        and _may_be_trimmed(store, key, first, kept)
    }
    return {
        shard: StreamPage(
            entries=[
                parse_entry(id_, fields[1] if len(fields) == 2 else b"") for id_, fields in entries
            ],
            untrimmed=shard not in trimmed,
            has_more=len(entries) > limit,
        )
        for shard, entries in replies.items()
    }


def _read(store: RedisStore, firsts: Mapping[str, str], count: int) -> list[Any]:
    """Return each stream's entries from its first id on, with one command if the server allows."""
    if store.is_standalone and firsts:
        after = map(_id_before, firsts.values())
        with suppress(NotSupportedByStore):  # A proxy may hide a cluster, and reject these keys.
            found = store.call("XREAD", "COUNT", count, "STREAMS", *firsts, *after) or ()
            if found and isinstance(found[0], bytes):  # RESP3
                found = list(zip(found[::2], found[1::2], strict=True))
            # The reply's keys include the store's prefix.
            return [next((e for k, e in found if k.endswith(key.encode())), []) for key in firsts]
    return store.pipeline([("XRANGE", *each, "+", "COUNT", count) for each in firsts.items()])


def _id_before(entry_id: str) -> str:
    return "{}-{}".format(*divmod(max(0, _as_number(entry_id) - 1), 1 << 64))


def _as_number(entry_id: str) -> int:
    high, low = map(int, entry_id.split("-"))
    return (high << 64) + low


def _may_be_trimmed(store: RedisStore, key: str, entry_id: str, kept: int) -> bool:
    """Return whether the cap or an observer's trimming explains a missing entry."""
    length, older, oldest_left = store.pipeline(
        [
            ("XLEN", key),
            ("XRANGE", key, "-", entry_id, "COUNT", 1),
            ("HGET", readers_key(key), TRIMMED_FIELD),
        ]
    )
    is_trimmed = oldest_left is not None and _as_number(entry_id) < _as_number(oldest_left.decode())
    return not older and (length >= kept or is_trimmed)
