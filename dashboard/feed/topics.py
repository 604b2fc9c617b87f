"""Topics: a WebSocket's subscriptions, each of which sends a snapshot and then only changes.

A topic stores only what it last sent to its client. Rows and events stay in the live lists and
detail views that all sockets share. Every delta frame carries the feed positions `from` and `seq`
and the frame number `n`, so that a client can detect a missed frame.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from ..limits import PENDING_EVENTS
from .detail_views import (
    EventDrivenDetailView,
    PolledDetailView,
    RelatedData,
    TransactionDetailView,
)
from .hub import FeedHub
from .list_views import EventDrivenListView, PolledListView
from .polled_stats import OverviewStats, PolledValue
from .recent_events import RecentEvents
from .shared_views import SharedView
from .staleness import error_frame

Frame = dict[str, Any]


class TooFarBehindError(Exception):
    """The client cannot keep up with a topic. Its socket is closed, and the client reconnects."""


class FeedTopic(ABC):
    """One WebSocket's subscription to a source of live updates, such as the lock list."""

    def __init__(self, name: str, *views: SharedView) -> None:
        self.name = name
        self.views = list(views)
        """The views that must all be current for the page to be live. The first is the main one."""
        self.needs_snapshot = True
        """Whether the next WebSocket message must carry the topic's full data, not only changes."""
        self._has_sent_error = False
        self._seq = 0
        self._n = 0

    def frame(self, hub: FeedHub) -> Frame | None:
        """Return the next frame for the client, or None if there is nothing new.

        Raises:
            TooFarBehindError: The client lags by more than `PENDING_EVENTS` events.
        """
        view = self.views[0]
        if view.loaded:
            return self._data_frame(hub)
        if view.is_new and view.error is not None and not self._has_sent_error:
            self._has_sent_error = True
            return error_frame(self.name, view.error)
        return None

    @abstractmethod
    def _data_frame(self, hub: FeedHub) -> Frame | None:
        """Return a snapshot or a delta, or None if the client is up to date."""

    def _snapshot(self, hub: FeedHub, **content: Any) -> Frame:
        self.needs_snapshot = False
        self._seq, self._n = hub.seq, 0
        head = {"t": "snap", "topic": self.name, "epoch": hub.epoch, "seq": hub.seq, "n": 0}
        return head | content

    def _delta(self, hub: FeedHub, **content: Any) -> Frame:
        from_seq, self._seq = self._seq, hub.seq
        self._n += 1
        head = {"t": "d", "topic": self.name, "from": from_seq, "seq": hub.seq, "n": self._n}
        return head | {"up": [], "del": [], "agg": {}} | content


class ListTopic(FeedTopic):
    """A subscription to the first page of a filtered list, and to the row count of each state."""

    def __init__(
        self, name: str, view: EventDrivenListView | PolledListView, counts: PolledValue
    ) -> None:
        super().__init__(name, view, counts)
        self.counts = counts
        self.view = view
        self._sent: dict[str, object] = {}
        self._revision = -1
        self._counts = -1

    def _data_frame(self, hub: FeedHub) -> Frame | None:
        view = self.view
        counts = self.counts
        if self.needs_snapshot:
            page = view.rows.first_page()
            self._sent = {row.id: row.fingerprint for row in page}
            self._revision, self._counts = view.revision, counts.revision
            rows = [row.to_json() for row in page]
            return self._snapshot(
                hub, rows=rows, capped=view.rows.truncated, agg={"counts": counts.value or {}}
            )
        if view.revision == self._revision and counts.revision == self._counts:
            return None
        return self._changes(hub)

    def _changes(self, hub: FeedHub) -> Frame | None:
        page = self.view.rows.first_page() if self.view.revision != self._revision else None
        upserts: list[Frame] = []
        removed: list[str] = []
        if page is not None:
            upserts = [row.to_json() for row in page if self._sent.get(row.id) != row.fingerprint]
            present = {row.id: row.fingerprint for row in page}
            removed = [name for name in self._sent if name not in present]
            self._sent, self._revision = present, self.view.revision
        agg: Frame = {}
        counts = self.counts
        if counts.revision != self._counts:
            self._counts = counts.revision
            agg = {"counts": counts.value}
        if not (upserts or removed or agg):
            return None
        return self._delta(hub, up=upserts, **{"del": removed}, agg=agg)


class DetailTopic(FeedTopic):
    """A subscription to one lock, counter, queue or cache.

    Each update has the object's record and only those page sections that changed.
    """

    def __init__(self, name: str, view: EventDrivenDetailView | PolledDetailView) -> None:
        super().__init__(name, view)
        self.view = view
        self._revision = -1
        self._related: RelatedData | None = None
        self._sent: Frame = {}

    def _data_frame(self, hub: FeedHub) -> Frame | None:
        view = self.view
        if view.revision == self._revision and not self.needs_snapshot:
            return None
        self._revision = view.revision
        rows = [view.row.to_detail_json()] if view.row is not None else []
        previous = self._sent
        if view.related is not self._related:
            self._related = view.related
            self._sent = view.related.to_json() if view.related is not None else {}
        if self.needs_snapshot:
            return self._snapshot(hub, rows=rows, agg=self._sent)
        changed = {
            section: value
            for section, value in self._sent.items()
            if previous.get(section) != value
        }
        return self._delta(hub, up=rows, agg=changed)


class DocumentTopic(FeedTopic):
    """A WebSocket's subscription to the wait-for graph, the workers page or the cache list.

    Whenever the page's data changes, all of it is sent again.
    """

    def __init__(self, name: str, view: PolledValue) -> None:
        super().__init__(name, view)
        self.view = view
        self._revision = -1

    def _data_frame(self, hub: FeedHub) -> Frame | None:
        polled = self.view
        if polled.revision == self._revision and not self.needs_snapshot:
            return None
        self._revision = polled.revision
        if self.needs_snapshot:
            return self._snapshot(hub, agg=polled.value)
        return self._delta(hub, agg=polled.value)


class TransactionTopic(FeedTopic):
    """A WebSocket's subscription to one transaction's record and events.

    The client receives every event. Events are never merged to save messages.
    """

    def __init__(self, name: str, view: TransactionDetailView) -> None:
        super().__init__(name, view)
        self.view = view
        self._version = 0
        self._revision = -1

    def _data_frame(self, hub: FeedHub) -> Frame | None:
        view = self.view
        if view.revision == self._revision and not self.needs_snapshot:
            return None
        if view.version - self._version > PENDING_EVENTS and not self.needs_snapshot:
            raise TooFarBehindError
        is_snapshot, self._revision = self.needs_snapshot, view.revision
        events = view.since(0 if is_snapshot else self._version)
        self._version = view.version
        rows = [view.row.to_detail_json()] if view.row is not None else []
        sent = [event.to_json() for event in events]
        if is_snapshot:
            return self._snapshot(hub, rows=rows, ev=sent)
        return self._delta(hub, up=rows, ev=sent)


class OverviewTopic(FeedTopic):
    """A WebSocket's subscription to the overview page's statistics and latest events.

    If more than `FEED_LINES` events arrive between two updates, the client gets the newest ones and
    the number of events that were skipped.
    """

    def __init__(self, stats: OverviewStats, recent: RecentEvents) -> None:
        super().__init__("overview", stats, recent)
        self.stats = stats
        self.recent = recent
        self._has_sent_events = False
        self._revision = -1
        self._event_count = 0

    def _data_frame(self, hub: FeedHub) -> Frame | None:
        stats = self.stats
        # The problems and figures must arrive even while the event log cannot be read.
        if not (self.recent.loaded or self.recent.is_failing):
            return None
        self.needs_snapshot |= self.recent.loaded and not self._has_sent_events
        self._has_sent_events = self.recent.loaded
        stats_changed = stats.revision != self._revision
        events, gap = self._new_events()
        if not (self.needs_snapshot or stats_changed or events):
            return None
        self._revision = stats.revision
        if self.needs_snapshot:
            return self._snapshot(hub, agg=stats.value, ev=events, gap=0)
        return self._delta(hub, agg=stats.value if stats_changed else {}, ev=events, gap=gap)

    def _new_events(self) -> tuple[list[Frame], int]:
        """Return the latest events that the client lacks, and the number of those left out."""
        new_count = self.recent.revision - self._event_count
        self._event_count = self.recent.revision
        events = list(self.recent.events)
        if not self.needs_snapshot:
            events = events[-new_count:] if new_count else []
        return [event.to_json() for event in events], max(0, new_count - len(events))
