"""The protocol for reading lock events from a store that keeps its own event stream."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from coordination.locks.core.events import LockEvent
from coordination.locks.core.types import LockInfo, Resource
from coordination.observing.event_import import streams

LockStreamEntry = streams.StreamEntry[LockEvent]
LockEventPage = streams.StreamPage[LockEvent]


@dataclass(frozen=True, slots=True, kw_only=True)
class LockSnapshot:
    """The holders and waiters of one resource at a known point in the store's event stream.

    The snapshot includes the effects of all events up to and including the one at `position`.
    """

    position: int
    info: LockInfo
    """The resource's holders and waiters, including expired holders that the store has not removed
    yet.
    """


class LockEventSource(Protocol):
    """Reads the lock events, such as grants and releases, that one store has recorded.

    Every method may raise StoreUnavailable or OutcomeUnknown.
    """

    alias: str
    shards: int

    def shard_of(self, resource: Resource) -> int:
        """Return the number, from 0, of the event stream (shard) that holds this lock's events."""

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        """Return a page of lock events for each stream (shard) that is a key of `after`.

        `after` maps each shard to the position of the last event that the caller has imported. A
        page repeats that event, followed by up to `limit` newer ones. If the repeated event matches
        the imported copy, the caller knows that the stream has lost no event since.
        """

    def live(self) -> Iterable[Resource]:
        """Return every resource that has a holder or a waiter. Idle resources may be included."""

    def snapshots(self, resources: Sequence[Resource]) -> Sequence[LockSnapshot]:
        """Return the current holders and waiters of each lock, omitting unreadable locks."""
