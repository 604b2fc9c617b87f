"""Reads a Redis store's state-change events, so that the observer process can import them.

Each shard has one Redis stream, whose oldest entries are trimmed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, TypeVar

from coordination.observing.event_import.streams import StreamEntry, StreamPage, TimestampedEvent

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore

EventT = TypeVar("EventT", bound=TimestampedEvent)

START = "0-0"


def read_streams(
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
        kept: the length below which a stream is never trimmed.
    """
    commands = [("XRANGE", key, first, "+", "COUNT", limit + 1) for key, first in streams.values()]
    replies = dict(zip(streams, store.pipeline(commands), strict=True))
    # For any later page, the entry at the cursor shows whether the stream was trimmed.
    starting = [shard for shard, (_, first) in streams.items() if first == START and replies[shard]]
    lengths = (
        store.pipeline([("XLEN", streams[shard][0]) for shard in starting]) if starting else []
    )
    trimmed = {shard for shard, length in zip(starting, lengths, strict=True) if length >= kept}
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
