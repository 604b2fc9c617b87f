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

    The state is that immediately after the event at `position` in the resource's shard.
    """

    position: int
    info: LockInfo
    """The resource's holders and waiters, including expired holders that the store has not removed
    yet.
    """


class LockEventSource(Protocol):
    """Reads the events of one store. Every method may raise StoreUnavailable or OutcomeUnknown."""

    alias: str
    shards: int

    def shard_of(self, resource: Resource) -> int:
        """Return the shard, counted from 0, that holds the events of the resource."""

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, LockEventPage]:
        """Return a page of lock events for each shard in `after`, which maps shards to positions.

        A page has the event at that position and up to `limit` later events. The caller has already
        imported the first event, and compares it with the imported copy: if the event is still in
        the stream, no later event is missing.
        """

    def live(self) -> Iterable[Resource]:
        """Return every resource that has a holder or a waiter. Idle resources may be included."""

    def snapshots(self, resources: Sequence[Resource]) -> Sequence[LockSnapshot]:
        """Return the current state of the resources, omitting those that cannot be read."""
