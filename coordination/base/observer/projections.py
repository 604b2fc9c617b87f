"""Defines projections: classes that build the dashboard's tables (read models) from events.

Each primitive, such as locks or queues, has one implementation of `Projection`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent


class RecordKeys(NamedTuple):
    """Identifies the rows of `table` whose `column` has one of the values in `keys`."""

    table: str
    column: str
    keys: Sequence[str]


class ProjectionBatch(Protocol):
    """Applies one batch of events to records in memory, and then saves each record once."""

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Apply `events` to the records in memory. May be called several times for one batch.

        Each event's `id` and `seq` (its position in the feed) must already be set. Each object's
        events must come in version order.
        """

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        """Return the current record of the event's object, as a new JSON object for the dashboard's
        feed. Return None if the object has no record.
        """

    def statements(self) -> list[Statement]:
        """Return the statements that save the changed records, statistics and history rows."""

    def written(self) -> list[RecordKeys]:
        """Return the keys of the rows in which `statements()` may set the `feed_seq` column.

        The caller corrects that column once the events' final positions in the feed are known.
        """


class Projection(Protocol):
    """Maintains the read model rows (records) of one object type, such as locks, from its events.

    The statements that it returns run in the observer's transaction.
    """

    @property
    def object(self) -> str:
        """The object type of the events that this projection handles."""

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, Any]:
        """Return the read model rows (records) that exist for the objects `names`, by name."""

    def version(self, record: Any) -> int:
        """Return the version of the last event applied to `record`, an object's dashboard row."""

    def batch(self, records: dict[str, Any]) -> ProjectionBatch:
        """Return a `ProjectionBatch` that applies events to `records`, the rows from `load`.

        The batch changes `records` in place, and adds a record for each new object. If the batch is
        not saved, `records` no longer match the database and must be discarded.
        """

    def clear(self) -> list[Statement]:
        """Return SQL that deletes the rows that this projection wrote, so they can be rebuilt."""

    def prune(self) -> list[Statement]:
        """Return the statements that delete a batch of rows that are past their retention."""


ROUTINE_ROWS_MAX = 60
"""How many history rows of routine operations one batch writes before it keeps only a sample.

An operation is routine if it began and succeeded within the batch, such as a lock that was acquired
and released. Its events are checked and stored in any case.
"""


def sample_size(groups: Collection[Collection[Any]]) -> int:
    """Return the maximum number of history rows to save for each of `groups`.

    A group holds one object's routine operations, such as a queue's messages that were delivered
    once and acked. Every operation gets a row if there are at most `ROUTINE_ROWS_MAX` in total.
    Otherwise the groups share that limit equally, with at least one row each.
    """
    if sum(map(len, groups)) <= ROUTINE_ROWS_MAX:
        return ROUTINE_ROWS_MAX
    return max(1, ROUTINE_ROWS_MAX // len(groups))


ObjectKey = tuple[str, str]
Records = dict[str, dict[str, Any]]
"""Read model rows, by object type and then by the object's name."""


class ProjectionDispatcher:
    """Dispatches each event to the projection for its object type.

    A projection updates the dashboard's tables from the events of one type of object, such as
    locks.
    """

    def __init__(self, projections: Sequence[Projection]) -> None:
        self.projections: Mapping[str, Projection] = {p.object: p for p in projections}

    def load(self, using: str, events: Sequence[StoreEvent]) -> Records:
        """Return the stored read model rows of the objects that `events` refer to."""
        records: Records = {}
        for object_type, projection in self.projections.items():
            names = sorted({event.name for event in events if event.object == object_type})
            records[object_type] = dict(projection.load(using, names)) if names else {}
        return records

    def versions(self, events: Iterable[StoreEvent], records: Records) -> dict[ObjectKey, int]:
        """Return the last applied event version of each object that `events` refer to.

        The version comes from the object's row in `records`. An object that has no row yet is left
        out. Object types without a projection never have rows. For such an object, return its
        lowest version in `events` minus 1, so that its oldest event counts as the next to apply.
        """
        versions: dict[ObjectKey, int] = {}
        for event in events:
            key, projection = (event.object, event.name), self.projections.get(event.object)
            if projection is not None and event.name in records[event.object]:
                versions[key] = projection.version(records[event.object][event.name])
            elif projection is None:
                # There is no record, so treat the oldest visible event as the next one.
                previous = event.version - 1
                versions[key] = min(versions.get(key, previous), previous)
        return versions

    def batch(self, records: Records) -> ProjectionBatch:
        """Start a batch for events of any object type, which updates `records` in place."""
        return _MixedBatch(
            {
                object_type: projection.batch(records.setdefault(object_type, {}))
                for object_type, projection in self.projections.items()
            }
        )


class _MixedBatch:
    """Combines one batch per object type. It ignores events whose type has no projection."""

    def __init__(self, batches: Mapping[str, ProjectionBatch]) -> None:
        self._batches = batches

    def apply(self, events: Sequence[StoreEvent]) -> None:
        for object_type in self._batches.keys() & {event.object for event in events}:
            self._batches[object_type].apply([e for e in events if e.object == object_type])

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        batch = self._batches.get(event.object)
        return None if batch is None else batch.row(event)

    def statements(self) -> list[Statement]:
        return [statement for batch in self._batches.values() for statement in batch.statements()]

    def written(self) -> list[RecordKeys]:
        return [keys for batch in self._batches.values() for keys in batch.written()]
