"""Deletes the dashboard's derived tables (read models) and recomputes them from the event log.

Running observer processes are paused until the rebuild ends.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.projections import Projection
from coordination.base.observer.storage.named_events import read_histories
from coordination.base.observer.storage.reading import BATCHED, history_pages
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.kernel.events import StoreEvent

# Every batch starts by updating its shards' cursors, and ends with the feed's. Locking them in that
# order pauses all observers, auditors and pruners.
LOCK_CURSORS = """
SELECT FROM concord_cursor WHERE name !~ '^(observer|progress|mark):'
ORDER BY name = %s, name FOR UPDATE
"""


def rebuild(event_log: EventLog, projections: Sequence[Projection]) -> int:
    """Rebuild all read models in one transaction. Return how many events were applied."""
    using, applied = event_log.using, 0
    with read_committed(using):
        database.run(using, Statement(LOCK_CURSORS, (FEED_CURSOR,)))
        for projection in projections:
            database.run(using, *projection.clear())
            for events in _pages(event_log, projection.object):
                records = projection.load(using, list({event.name for event in events}))
                batch = projection.batch(dict(records))
                batch.apply(events)
                database.run(using, *batch.statements())
                applied += len(events)
    return applied


def _pages(event_log: EventLog, object_type: str) -> Iterator[list[StoreEvent]]:
    """Yield the observed events of one type, with each object's events in version order."""
    for page in history_pages(event_log.using, object_type):
        yield page if object_type in BATCHED else _whole_histories(event_log.using, page)


def _whole_histories(using: str, page: Sequence[StoreEvent]) -> list[StoreEvent]:
    """Return all observed events of the objects whose first such event is on `page`.

    The feed's order will not do: an event that arrived late comes after its successors.
    """
    positions = {event.seq for event in page}
    names = sorted({event.name for event in page})
    events = []
    for history in read_histories(using, page[0].object, names).values():
        observed = [event for event in history if event.seq]
        if observed and observed[0].seq in positions:
            events += observed
    return events
