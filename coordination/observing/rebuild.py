"""Deletes the dashboard's derived tables (read models) and recomputes them from the event log.

Running observer processes are paused until the rebuild ends.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.observing.event_log import FEED_CURSOR, EventLog
from coordination.observing.projections import Projection

PAGE_EVENTS = 2_000

# Every observer's batch starts by updating this row, so locking it pauses them all.
LOCK_CURSOR = "SELECT seq FROM concord_cursor WHERE name = %s FOR UPDATE"


def rebuild(event_log: EventLog, projections: Sequence[Projection]) -> int:
    """Rebuild all read models in one transaction. Return how many events were applied."""
    applied = 0
    with read_committed(event_log.using):
        database.run(event_log.using, Statement(LOCK_CURSOR, (FEED_CURSOR,)))
        for projection in projections:
            database.run(event_log.using, *projection.clear())
            applied += _rebuild_object_type(event_log, projection)
    return applied


def _rebuild_object_type(event_log: EventLog, projection: Projection) -> int:
    applied, after = 0, ("", 0)
    records: dict[str, Any] = {}
    while page := event_log.sequenced(projection.object, after, limit=PAGE_EVENTS):
        batch = projection.batch(records)
        batch.apply([item.event for item in page])
        database.run(event_log.using, *batch.statements())
        applied, after = applied + len(page), (page[-1].event.name, page[-1].event.version)
        # Only the last object can have more events.
        records = {name: record for name, record in records.items() if name == after[0]}
    return applied
