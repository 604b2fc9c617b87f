"""The latest events, which the overview page lists."""

from __future__ import annotations

from collections import deque

from ..database import query_timeout
from ..event_log import queries as event_queries
from ..event_log.rows import EventRow
from ..limits import FEED_LINES
from .items import FeedItem
from .shared_views import SharedView
from .thread_pool import run_query


class RecentEvents(SharedView):
    """The last `FEED_LINES` events of all objects. `revision` counts the events that arrived."""

    def __init__(self) -> None:
        super().__init__("events", follows="*")
        self.events: deque[EventRow] = deque(maxlen=FEED_LINES)

    def apply_event(self, item: FeedItem) -> None:
        if not self.events or item.event.seq > self.events[-1].seq:
            self.events.append(item.event.brief())
            self.revision += 1

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        if not must_reload:
            return
        self.events.clear()
        stored = await run_query(self.kind, read_recent_events)
        by_seq = {event.seq: event for event in (*stored, *self.events)}
        self.events = deque((by_seq[seq] for seq in sorted(by_seq)), maxlen=FEED_LINES)


def read_recent_events() -> list[EventRow]:
    """Return the latest events in brief, oldest first. May raise QueryTimeoutError."""
    with query_timeout():
        return [event.brief() for event in event_queries.latest_events(FEED_LINES)]
