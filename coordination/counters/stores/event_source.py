"""The interface through which `concord observe` reads a counter store's events and values."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from coordination.base.observer.event_import import streams
from coordination.counters.core.types import CounterReading


class CounterShardKey(NamedTuple):
    """Identifies a counter, or one shard of a sharded counter in PostgreSQL."""

    name: str
    shard: int = 0


@dataclass(slots=True)
class CounterChangeEvent:
    """One change of a counter, as its store recorded it."""

    kind: str
    name: str
    at_us: int
    """When the change happened, in microseconds by the store's clock."""
    node: str
    id: str
    """The id of the call that made the change."""
    version: int
    before: int
    after: int
    note: Mapping[str, Any] = field(default_factory=dict)
    """Extra data of the event: the counter's options, and the actor and reason of a manual change.

    See `event_note`.
    """


CounterStreamEntry = streams.StreamEntry[CounterChangeEvent]
CounterStreamPage = streams.StreamPage[CounterChangeEvent]
ImportedCounterEvent = streams.ImportedEvent[CounterChangeEvent]


class CounterStateReader(Protocol):
    """Reads the current values of the counters in one store.

    Methods raise StoreUnavailable or OutcomeUnknown.
    """

    alias: str

    def states(self, cells: Sequence[CounterShardKey]) -> Mapping[CounterShardKey, CounterReading]:
        """Return the stored value and version of each counter that is in the store.

        A deleted counter has a `TombstoneReading`.
        """


class CounterEventSource(CounterStateReader, Protocol):
    """Reads the streams in which one store records every change to its counters.

    Methods raise StoreUnavailable or OutcomeUnknown.
    """

    shards: int

    def shard_of(self, name: str) -> int:
        """Return the number of the event stream (stream shard) that holds this counter's events.

        The streams are numbered from 0.
        """

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, CounterStreamPage]:
        """Read a page of counter events from each event stream (stream shard) in `after`.

        `after` maps a stream's number to the position that was read last. Each page starts with the
        entry at that position, followed by up to `limit` later entries. Rereading that entry
        detects lost events: streams are trimmed oldest first, so if the entry still exists, all
        later ones do too.
        """

    def live(self) -> Iterable[str]:
        """Return the names of all counters that exist, and possibly some unwritten ones."""
