"""The observer: processes the event rows that transactions and PostgreSQL stores have written.

The rows are divided into shards by object. Any number of observers may run, and each reads its
share of them. The first statement of a batch advances the shards' cursors by compare-and-set, so a
batch is rolled back if another observer was faster.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final

from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.dropped_events import era_after
from coordination.base.observer.event_log import ROW_SHARDS, PendingPage
from coordination.base.observer.event_ordering import (
    PendingEvent,
    count_within_limit,
    select_events,
)
from coordination.base.observer.idle.rest import ANY_EVENT, Rest, while_true
from coordination.base.observer.projections import ObjectKey, Records
from coordination.base.observer.storage.reading import BATCHED
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db.database import ConnectionLost, Statement
from coordination.kernel.events import StoreEvent

LIST_ITEMS_MAX = 10_000
"""The most list items, such as message ids, in one batch's events: about a second's work."""

FEED_CHECK_S = 1.0
# Another observer may have died between committing an event and appending it to the feed.
WAKES_ON: Final = (
    while_true("(SELECT min(id) FROM concord_event_row WHERE seq IS NULL) IS NOT NULL"),
    ANY_EVENT,
)

_CONSUME_ROWS: Final = "DELETE FROM concord_event_row WHERE id = ANY(%s::bigint[])"


class Observer:
    """Processes one database's event rows in batches, to keep the dashboard up to date."""

    def __init__(self, committer: EventCommitter, share: WorkShare) -> None:
        self._committer, self._event_log, self._share = committer, committer.event_log, share
        self._after_id = 0
        self._has_more = False

    def step(self) -> int:
        """Process one batch of new events, and return the number of events.

        The events get sequence numbers, update the dashboard's records, and are published on the
        live event feed.

        Raises CursorMoved if another observer committed first, and the errors of `database.run`.
        """
        try:
            page = self._event_log.pending(self._share.shards(ROW_SHARDS), after_id=self._after_id)
            datas = (event.data for event in page.events)
            events = page.events[: count_within_limit(datas, most=LIST_ITEMS_MAX)]
            done = self._commit(page, events) if events else 0
        except ConnectionLost:
            self._committer.distrust_feed()
            raise
        self._has_more = page.has_more or len(events) < len(page.events)
        # Skip past a full page of events that wait for predecessors, so that later ones are
        # reached.
        self._after_id = events[-1].id if self._has_more and not done else 0
        return done

    def is_behind(self) -> bool:
        """Return whether the last step left events unread."""
        return self._has_more

    def rest(self) -> Rest:
        """Return the rest during which the poller takes over the heartbeats of `maintain`."""
        return Rest(
            is_unchanged=lambda _now: self._committer.is_feed_unchanged(),
            recheck_s=FEED_CHECK_S,
            heartbeats=(FEED_CURSOR, self._share.name),
        )

    def maintain(self) -> None:
        """Record that this observer is alive, and copy any missing events to the Redis feed.

        Call this about once a second.
        """
        self._event_log.heartbeat()
        self._committer.repair_feed()

    def _commit(self, page: PendingPage, events: Sequence[StoreEvent]) -> int:
        records = self._committer.projections.load(self._event_log.using, events)
        # A store writes these while it holds the object's row lock, so ids are in version order,
        # and a missing predecessor will never arrive.
        batched = [event for event in events if event.object in BATCHED]
        ready = self._select([e for e in events if e.object not in BATCHED], records, page)
        claims = [page.claim()]
        if batched:
            ids = json.dumps([event.id for event in batched])[1:-1]
            claims.append(Statement(_CONSUME_ROWS, (f"{{{ids}}}",)))
        if page.dropped:
            for event in batched:
                if era := era_after(page.dropped.get(event.object, 0)):
                    event.data = {**event.data, "era": era}
        if selected := sorted([*ready, *batched], key=attrgetter("object")):
            self._committer.commit(selected, records, page.position, *claims)
        return len(selected)

    def _select(
        self, events: Sequence[StoreEvent], records: Records, page: PendingPage
    ) -> list[StoreEvent]:
        """Return the events that can be applied now, in the order to apply them.

        An event is left out while it waits for a missing earlier event of the same object.
        """
        selection = select_events(
            [PendingEvent(id=event.id, event=event) for event in events],
            versions=self._committer.projections.versions(events, records),
            now=page.position.now,
        )
        for key in selection.late:
            records.setdefault(key[0], {}).update(self._rebuild_record(key, selection.ready))
        return [item.event for item in selection.ready]

    def _rebuild_record(self, key: ObjectKey, ready: Sequence[PendingEvent]) -> dict[str, Any]:
        """Recompute an object's read model row from all its events, after one arrived late."""
        ids = [item.id for item in ready if item.key == key]
        records: dict[str, Any] = {}
        batch = self._committer.projections.batch({key[0]: records})
        batch.apply(self._event_log.history(*key, ids))
        return records
