"""Keeps the data of a dashboard detail page, such as that of one lock, up to date on the server.

All WebSockets that show the same object share one copy of the data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from ..database import QueryTimeoutError
from ..event_log import queries as event_queries
from ..event_log.rows import EventRow
from ..format.timestamps import now_ms
from ..limits import TRANSACTION_EVENTS
from ..transactions import queries as transaction_queries
from ..transactions.rows import TransactionDisplayRow
from .items import FeedItem, ObjectRow
from .thread_pool import run_query

POLL_EVERY_TICKS = 5
"""The number of one-second ticks between reloads of a lock's or counter's record and history.

Polling is needed because some changes emit no event.
"""


class RelatedData(Protocol):
    """The data that a detail page shows in addition to the object's record."""

    def to_json(self) -> dict[str, Any]:
        """Return the data of each section of the detail page as JSON, keyed by section name."""


class DetailRow(Protocol):
    """The record of an object that has a detail page."""

    def to_detail_json(self) -> dict[str, Any]:
        """Return the row as the detail page receives it."""


class DetailData(Protocol):
    """An object's record and related data, read at the same time."""

    @property
    def row(self) -> DetailRow:
        """The object's record."""

    @property
    def related(self) -> RelatedData:
        """The data that the detail page shows besides the object's record, such as
        message rates.
        """


class PolledDetailView:
    """The in-memory state behind the live detail page of one queue or cache.

    Queue and cache statistics are sampled and emit no events, so they are requested on every
    tick (once a second). The queries run only after a change; see `until_changed()`.
    """

    def __init__(self, key: str, read: Callable[[str, int], DetailData | None]) -> None:
        """Create the detail page state for the queue or cache `key`, without loading data.

        `read(key, now_ms)` loads the page's data and may raise QueryTimeoutError.
        """
        self.key = key
        self.references = 0
        self.loading = asyncio.Lock()
        self.loaded = False
        self.revision = 0
        """A counter that increases whenever the page's data changes."""
        self.row: DetailRow | None = None
        self.related: RelatedData | None = None
        self._read = read

    def invalidate(self) -> None:
        """Do nothing, because `refresh()` reloads all data every second anyway."""

    def apply(self, item: FeedItem) -> bool:
        """Ignore the event, because the next `refresh()` reads its effect from the database."""
        return False

    async def refresh(self) -> bool:
        """Reload the data. Return True if it changed."""
        async with self.loading:
            try:
                detail = await run_query(self._read, self.key, now_ms())
            except QueryTimeoutError:
                return False
            row, related = (None, None) if detail is None else (detail.row, detail.related)
            changed = not self.loaded or (row, related) != (self.row, self.related)
            self.row, self.related, self.loaded = row, related, True
            self.revision += changed
            return changed


class EventDrivenDetailView:
    """The in-memory state behind the live detail page of one lock or counter.

    Feed messages update the record. They do not carry the history, which is reloaded from the
    database after an event, at most once a second.
    """

    def __init__(
        self,
        key: str,
        read_record: Callable[[str], ObjectRow | None],
        read_related: Callable[[str], RelatedData],
    ) -> None:
        """Create the detail page state for the lock or counter `key`, without loading data.

        `read_record` and `read_related` load the object's record and its history from the database.
        """
        self.key = key
        self.references = 0
        self.loading = asyncio.Lock()
        self.loaded = False
        self.revision = 0
        """A counter that increases whenever the page's data changes."""
        self.row: ObjectRow | None = None
        self.related: RelatedData | None = None
        """The lock's or counter's history, or None until it is loaded.

        Every change replaces the instance, so callers can detect a change with `is`.
        """
        self._read_record, self._read_related = read_record, read_related
        self._stale = True
        self._ticks = 0

    def invalidate(self) -> None:
        """Make the next `refresh()` reload the record and the history."""
        self._stale = True

    def apply(self, item: FeedItem) -> bool:
        """Update the object's record from a feed message, and mark its history for reloading.

        Return True if the message carried a newer record.
        """
        self._stale = True
        return item.row is not None and self.apply_row(item.row)

    def apply_row(self, row: ObjectRow) -> bool:
        """Replace the object's record if `row` is newer, and return whether it was."""
        if not self._is_newer(row):
            return False
        self.row = row
        self.revision += 1
        return True

    async def refresh(self) -> bool:
        """Reload the object's record and history from the database, and return whether they
        changed.

        The reload is skipped unless an event has arrived, `invalidate()` was called, or the polling
        interval has passed.
        """
        async with self.loading:
            self._ticks += 1
            if not self._stale and self._ticks < POLL_EVERY_TICKS:
                return False
            self._stale, self._ticks = False, 0
            try:
                row, related = (
                    await run_query(self._read_record, self.key),
                    await run_query(self._read_related, self.key),
                )
            except BaseException:
                self._stale = True
                raise
            return self._update(row, related)

    def _update(self, row: ObjectRow | None, related: RelatedData) -> bool:
        changed = not self.loaded
        if row is not None and self._is_newer(row):
            self.row, changed = row, True
        if related != self.related:
            self.related, changed = related, True
        self.loaded = True
        self.revision += changed
        return changed

    def _is_newer(self, row: ObjectRow) -> bool:
        current = self.row
        return current is None or (
            row.version >= current.version and row.fingerprint != current.fingerprint
        )


class TransactionDetailView:
    """The in-memory state behind the live detail page of one transaction.

    It holds the transaction's events in order, and its record as of the last event.
    """

    def __init__(self, gid: str) -> None:
        self.gid = gid
        self.references = 0
        self.loading = asyncio.Lock()
        self.loaded = False
        self.has_gap = False
        """True if an event was missed or arrived without its data, so the events must be
        reloaded.
        """
        self.revision = 0
        self.row: TransactionDisplayRow | None = None
        self.events: list[EventRow] = []
        self._buffer: list[FeedItem] = []

    @property
    def version(self) -> int:
        """The version of the transaction's latest known event, or 0 if there is none.

        Each transaction numbers its own events in order. That number is the event's version.
        """
        return self.events[-1].version if self.events else 0

    async def refresh(self) -> bool:
        """Load the transaction and its events from the database, unless already loaded.

        They are loaded again if an event was missed. Return True if this call loaded them.
        """
        if self.has_gap:
            self.invalidate()
        async with self.loading:
            if self.loaded:
                return False
            events = await run_query(event_queries.transaction_events, self.gid)
            row = await run_query(transaction_queries.get_row, self.gid)
            self.load(row, events)
            return True

    def invalidate(self) -> None:
        """Discard the record and the events. Feed messages that arrive before `load()` are
        buffered.
        """
        self.loaded = False
        self.row, self.events, self._buffer = None, [], []

    def load(self, row: TransactionDisplayRow | None, events: Sequence[EventRow]) -> None:
        """Set the transaction's record and events as read from the database.

        Then apply the feed messages that were buffered while the query ran.
        """
        buffered, self._buffer = self._buffer, []
        self.row, self.events = row, list(events)
        self.loaded, self.has_gap = True, False
        self.revision += 1
        for item in buffered:
            self.apply(item)

    def apply(self, item: FeedItem) -> bool:
        """Append the transaction's next event and update its record. Return True on a change."""
        if not self.loaded:
            self._buffer.append(item)
            return False
        if item.event.version <= self.version:
            return False
        if item.event.version != self.version + 1 or item.event.abridged:
            self.has_gap = True
        self.events.append(item.event)
        if len(self.events) > TRANSACTION_EVENTS:
            # Drop from the middle, which holds the retries. The first events describe the
            # transaction.
            del self.events[TRANSACTION_EVENTS // 2]
        if isinstance(item.row, TransactionDisplayRow):
            self.row = item.row
        self.revision += 1
        return True

    def since(self, version: int) -> list[EventRow]:
        """Return the transaction's events whose version is higher than `version`."""
        return [event for event in self.events if event.version > version]
