"""Defines projections: classes that build the dashboard's tables (read models) from events.

Each primitive, such as locks or queues, has one implementation of `Projection`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.observing.event_ordering import PendingEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectedEvent:
    """An event with its sequence number, and its object's read model row before and after it."""

    seq: int
    event_id: int
    event: StoreEvent
    before: Any
    after: Any


class Projection(Protocol):
    """Maintains the read model rows (records) of one object type, such as locks, from its events.

    The statements that it returns run in the observer's transaction.
    """

    @property
    def object(self) -> str:
        """The object type of the events that this projection handles."""

    @property
    def pruned(self) -> bool:
        """Whether old events of this object type are deleted.

        If so, an object's oldest stored event can have any version instead of 1.
        """

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, Any]:
        """Return the read model rows (records) that exist for the objects `names`, by name."""

    def version(self, record: Any) -> int:
        """Return the version of the last event applied to `record`, an object's dashboard row."""

    def apply(self, record: Any, event: StoreEvent, seq: int) -> Any:
        """Return the object's read model row (`record`) with `event` applied. Has no side effects.

        `seq` is the event's sequence number in the feed.
        """

    def row(self, record: Any) -> dict[str, Any]:
        """Return an object's read model row as the JSON object that is sent in the dashboard's
        feed.
        """

    def save(self, steps: Sequence[ProjectedEvent]) -> list[Statement]:
        """Return the statements that save a batch's records, statistics and audit log rows."""

    def clear(self) -> list[Statement]:
        """Return the statements that delete everything that `save` writes, before a rebuild."""

    def prune(self) -> list[Statement]:
        """Return the statements that delete a batch of rows that are past their retention."""


ObjectKey = tuple[str, str]


class ProjectionDispatcher:
    """Dispatches each event to the projection for its object type."""

    def __init__(self, projections: Sequence[Projection]) -> None:
        self.projections: Mapping[str, Projection] = {p.object: p for p in projections}

    def load(self, using: str, events: Sequence[StoreEvent]) -> dict[ObjectKey, Any]:
        """Return the stored read model rows of the objects that `events` refer to."""
        records: dict[ObjectKey, Any] = {}
        for object_type, projection in self.projections.items():
            names = sorted({event.name for event in events if event.object == object_type})
            if names:
                loaded = projection.load(using, names)
                records.update({(object_type, name): record for name, record in loaded.items()})
        return records

    def versions(
        self, pending: Sequence[PendingEvent], records: Mapping[ObjectKey, Any]
    ) -> dict[ObjectKey, int]:
        """Return the version of the last event that was applied to each object in `pending`.

        An object without a read model row is normally left out. But if its type has no projection
        or deletes old events, its history need not start at version 1. Such an object gets the
        version just before its oldest pending event, so that this event can be applied next.
        """
        versions: dict[ObjectKey, int] = {}
        for item in pending:
            projection = self.projections.get(item.event.object)
            if projection is not None and item.key in records:
                versions[item.key] = projection.version(records[item.key])
            elif projection is None or projection.pruned:
                # There is no record, so treat the oldest visible event as the next one.
                previous = item.event.version - 1
                versions[item.key] = min(versions.get(item.key, previous), previous)
        return versions

    def apply_batch(
        self, ready: Sequence[PendingEvent], records: Mapping[ObjectKey, Any], *, after: int
    ) -> list[ProjectedEvent]:
        """Apply the `ready` events in order to their objects' read model rows, without saving.

        The events get consecutive sequence numbers from `after` + 1. Return each event with its
        object's row before and after the event.
        """
        latest = dict(records)
        steps = []
        for seq, item in enumerate(ready, after + 1):
            before = latest.get(item.key)
            latest[item.key] = self.apply(before, item.event, seq)
            steps.append(
                ProjectedEvent(
                    seq=seq,
                    event_id=item.id,
                    event=item.event,
                    before=before,
                    after=latest[item.key],
                )
            )
        return steps

    def apply(self, record: Any, event: StoreEvent, seq: int) -> Any:
        """Return the read model row `record` with `event` applied.

        Return None if the event's object type has no projection.
        """
        projection = self.projections.get(event.object)
        return None if projection is None else projection.apply(record, event, seq)

    def save(self, steps: Sequence[ProjectedEvent]) -> list[Statement]:
        """Return the SQL statements that save a batch of applied events to all read models."""
        return [
            statement
            for object_type, projection in self.projections.items()
            for statement in projection.save([s for s in steps if s.event.object == object_type])
        ]

    def row(self, event: StoreEvent, record: Any) -> dict[str, Any] | None:
        """Return the read model row `record` as a JSON object, or None if the object has no row."""
        projection = self.projections.get(event.object)
        return None if projection is None or record is None else projection.row(record)
