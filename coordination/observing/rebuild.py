"""Deletes the dashboard's derived tables (read models) and recomputes them from the event log.

Running observer processes are paused until the rebuild ends.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.observing.event_log import FEED_CURSOR, EventLog, SequencedEvent
from coordination.observing.projections import ProjectedEvent, Projection, ProjectionDispatcher

PAGE_EVENTS = 2_000

# Every observer's batch starts by updating this row, so locking it pauses them all.
LOCK_CURSOR = "SELECT seq FROM concord_cursor WHERE name = %s FOR UPDATE"


def rebuild(event_log: EventLog, projections: Sequence[Projection]) -> int:
    """Rebuild all read models in one transaction. Return how many events were applied."""
    dispatcher = ProjectionDispatcher(projections)
    applied = 0
    with read_committed(event_log.using):
        database.run(event_log.using, Statement(LOCK_CURSOR, (FEED_CURSOR,)))
        for object_type, projection in dispatcher.projections.items():
            database.run(event_log.using, *projection.clear())
            applied += _rebuild_object_type(event_log, dispatcher, object_type)
    return applied


def _rebuild_object_type(
    event_log: EventLog, dispatcher: ProjectionDispatcher, object_type: str
) -> int:
    applied, after = 0, ("", 0)
    record: object = None
    while page := event_log.sequenced(object_type, after, limit=PAGE_EVENTS):
        batch = []
        for item in page:
            before = record if item.event.name == after[0] else None
            record = dispatcher.apply(before, item.event, item.seq)
            batch.append(_projected(item, before, record))
            after = item.event.name, item.event.version
        database.run(event_log.using, *dispatcher.save(batch))
        applied += len(page)
    return applied


def _projected(item: SequencedEvent, before: object, after: object) -> ProjectedEvent:
    return ProjectedEvent(
        seq=item.seq, event_id=item.id, event=item.event, before=before, after=after
    )
