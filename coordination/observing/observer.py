"""The observer: numbers new events, applies them to the read models and publishes them to Redis.

Any number of observers may run. The first statement of each batch advances a shared cursor row by
compare-and-set. If another observer has already advanced it, the batch is rolled back.

A batch is sent to the database as one message, so an observer that stalls cannot keep the cursor
row locked.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination import failpoints
from coordination.audit.importer import import_earlier_actions
from coordination.connections.django_db.database import ConnectionLost
from coordination.observing import metric_totals
from coordination.observing.event_log import BATCH_EVENTS_MAX, EventLog, FeedPosition
from coordination.observing.event_ordering import PendingEvent, limit_batch, select_events
from coordination.observing.feed import Feed
from coordination.observing.feed_publisher import FeedChange, FeedPublisher
from coordination.observing.projections import ObjectKey, Projection, ProjectionDispatcher
from coordination.runtime import clock

AUDIT_IMPORT_EVERY_S = 10.0
AUDIT_IMPORT_ROWS_MAX = 100
LIST_ITEMS_MAX = 10_000
"""Limits a batch of events by the total length of the lists in the events' data.

For example, the event of a bulk publish lists all of its messages. The limit keeps a batch to about
a second's work.
"""


class Observer:
    """Processes one database's events in batches, to keep the dashboard up to date.

    It applies each event to the dashboard's tables (read models), and appends it to the Redis
    stream of live updates (the feed).
    """

    def __init__(
        self, event_log: EventLog, projections: Sequence[Projection], feed: Feed | None
    ) -> None:
        """Set up an observer that applies the events in `event_log` to the read models.

        If `feed` is given, the events are also appended to that Redis stream.
        """
        self._event_log = event_log
        self._projections = ProjectionDispatcher(projections)
        self._publisher = (
            FeedPublisher(feed, event_log, self._projections) if feed is not None else None
        )
        self._after_id = 0
        self._audit_import_due = clock.monotonic()

    def step(self) -> int:
        """Number one batch of new events, apply it and publish it. Return the number of events.

        Raises CursorMoved if another observer committed first, and the errors of `database.run`.
        """
        try:
            position, page = self._event_log.pending(after_id=self._after_id)
            pending = limit_batch(page, most=LIST_ITEMS_MAX)
            batch = self._sequence(position, pending) if pending else []
        except ConnectionLost:
            # The batch may be committed but not appended, or the server may have lost history.
            if self._publisher is not None:
                self._publisher.mark_out_of_sync()
            raise
        if batch and self._publisher is not None:
            failpoints.hit("observe.append.before")
            self._publisher.publish(position, batch)
        # Skip past a full page of events that wait for predecessors, so that later ones are
        # reached.
        full = len(page) == BATCH_EVENTS_MAX or len(pending) < len(page)
        self._after_id = pending[-1].id if full and not batch else 0
        return len(batch)

    def maintain(self) -> None:
        """Record that this observer is alive, and copy any missing events to the Redis feed.

        Also copy interventions from before the audit log into it, because their events may be
        processed only after `migrate`. Call this about once a second.
        """
        self._event_log.heartbeat()
        if self._publisher is not None:
            self._publisher.repair()
        if clock.monotonic() >= self._audit_import_due:
            import_earlier_actions(self._event_log.using, limit=AUDIT_IMPORT_ROWS_MAX)
            self._audit_import_due = clock.monotonic() + AUDIT_IMPORT_EVERY_S

    def _sequence(
        self, position: FeedPosition, pending: Sequence[PendingEvent]
    ) -> list[FeedChange]:
        events = [item.event for item in pending]
        records = self._projections.load(self._event_log.using, events)
        versions = self._projections.versions(events, records)
        selection = select_events(pending, versions=versions, now=position.now)
        if not selection.ready:
            return []
        for key in selection.late:
            records.setdefault(key[0], {}).update(self._rebuild_record(key, selection.ready))
        batch, changes = self._projections.batch(records), []
        for seq, item in enumerate(selection.ready, position.seq + 1):
            item.event.id, item.event.seq = item.id, seq
            batch.apply([item.event])
            changes.append((item.event, batch.row(item.event) if self._publisher else None))
        failpoints.hit("observe.commit.before")
        ids = [item.id for item in selection.ready]
        update_totals = metric_totals.increment(
            metric_totals.count_by_kind(item.event for item in selection.ready)
        )
        self._event_log.commit(position, ids, *batch.statements(), update_totals)
        return changes

    def _rebuild_record(self, key: ObjectKey, ready: Sequence[PendingEvent]) -> dict[str, Any]:
        """Recompute an object's read model row from all its events, after one arrived late."""
        ids = [item.id for item in ready if item.key == key]
        records: dict[str, Any] = {}
        self._projections.batch({key[0]: records}).apply(self._event_log.history(*key, ids))
        return records
