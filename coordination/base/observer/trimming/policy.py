"""Describes the event streams in Redis, and decides how much of them stays. Does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from coordination.base.observer.event_import.redis_streams import timestamp_id

SPARE_BYTES_MIN: Final = 8 * 2**20
SPARE_SHARE_MIN: Final = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamGroup:
    """The streams of one kind of event, such as that of locks, in the order of their shards."""

    keys: Sequence[str]
    object_type: str = ""
    """The type in the names of the import cursors. Empty if no observer imports the streams."""
    id_of: Callable[[int], str] = timestamp_id
    """Converts a cursor's position to an entry id."""
    ticks_per_ms: int = 1_000
    """The units of an entry id in one millisecond."""
    tail: int = 100
    """The number of newest entries that stay in each stream while Redis has memory to spare."""
    retry_ms: int = 0
    """How long the retry of a call may look for the event of its first attempt."""


class Retention(NamedTuple):
    """What stays in a stream although the observer has copied it."""

    tail: int
    grace_ms: int
    """How long entries stay for a reader that trim.lua does not know, such as a standby database
    that is promoted without the latest imports.
    """
    silence_ms: int
    """How long the entries wait for another project's observer that has stopped."""


def retention(group: StreamGroup, *, is_memory_low: bool) -> Retention:
    """Return how much of a group's streams stays."""
    if is_memory_low:
        return Retention(tail=10, grace_ms=2_000, silence_ms=600_000)
    return Retention(tail=group.tail, grace_ms=60_000, silence_ms=7 * 86_400_000)


def memory_limit(info: Mapping[str, str]) -> int:
    """Return `maxmemory` from a server's `INFO` fields, or 0 if it has none or hides it."""
    return int(info.get("maxmemory", 0))


def is_nearly_full(info: Mapping[str, str]) -> bool:
    """Return whether a server's `INFO` fields show that it is close to its `maxmemory`."""
    limit = memory_limit(info)
    spare = limit - int(info.get("used_memory", 0))
    return limit > 0 and spare < max(SPARE_BYTES_MIN, limit * SPARE_SHARE_MIN)
