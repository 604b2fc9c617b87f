"""Keeps the data of a dashboard detail page, such as that of one lock, up to date on the server.

All WebSockets that show the same object share one copy of the data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from ..database import query_timeout
from ..event_log import queries as event_queries
from ..event_log.rows import EventRow
from ..format.timestamps import now_ms
from ..limits import TRANSACTION_EVENTS
from ..transactions import queries as transaction_queries
from ..transactions.rows import TransactionDisplayRow
from .items import FeedItem, ObjectRow
from .shared_views import SharedView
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


class PolledDetailView(SharedView):
    """The in-memory state behind the live detail page of one queue, cache or task.

    These emit no events, so they are requested on every tick (once a second). The queries for
    queues and caches run only after a change; see `until_changed()`.
    """

    def __init__(self, kind: str, key: str, read: Callable[[str, int], DetailData | None]) -> None:
        """Create the view. `read(key, now_ms)` loads the page's data."""
        super().__init__(kind, key)
        self.row: DetailRow | None = None
        self.related: RelatedData | None = None
        self._read = read

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        detail = await run_query(self.kind, self._read, self.key, now_ms())
        row = None if detail is None else detail.row
        related = None if detail is None else detail.related
        self.revision += (row, related) != (self.row, self.related)
        self.row = row
        self.related = related


class EventDrivenDetailView(SharedView):
    """The in-memory state behind the live detail page of one lock or counter.

    Feed messages update the record. They do not carry the history, which is reloaded from the
    database after an event, at most once a second.
    """

    def __init__(
        self,
        kind: str,
        key: str,
        read_record: Callable[[str], ObjectRow | None],
        read_related: Callable[[str], RelatedData],
    ) -> None:
        """Create the detail page state for the lock or counter `key`, without loading data.

        `read_record` and `read_related` load the object's record and its history from the database.
        """
        super().__init__(kind, key, follows=f"{kind}:{key}")
        self.row: ObjectRow | None = None
        self.related: RelatedData | None = None
        """The lock's or counter's history, or None until it is loaded.

        Every change replaces the instance, so callers can detect a change with `is`.
        """
        self._read_record = read_record
        self._read_related = read_related
        self._ticks_left = 0

    def apply_event(self, item: FeedItem) -> None:
        self._ticks_left = 0

    def apply_row(self, row: ObjectRow, as_of_ms: int) -> None:
        current = self.row
        if current is None or (
            row.version >= current.version and row.fingerprint != current.fingerprint
        ):
            self.row = row
            self.revision += 1

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        self._ticks_left -= 1
        if self._ticks_left > 0 and not must_reload:
            return
        self._ticks_left = POLL_EVERY_TICKS
        row, related = await run_query(self.kind, self._read)
        if row is not None:
            self.apply_row(row, as_of_ms)
        if related != self.related:
            self.related = related
            self.revision += 1

    def _read(self) -> tuple[ObjectRow | None, RelatedData]:
        with query_timeout():
            return self._read_record(self.key), self._read_related(self.key)


class TransactionDetailView(SharedView):
    """The in-memory state behind the live detail page of one transaction.

    It holds the transaction's events in order, and its record as of the last event.
    """

    def __init__(self, gid: str) -> None:
        super().__init__("transaction", gid, follows=f"transaction:{gid}")
        self.row: TransactionDisplayRow | None = None
        self.events: list[EventRow] = []

    @property
    def version(self) -> int:
        """The version of the transaction's latest known event, or 0 if there is none.

        Each transaction numbers its own events in order. That number is the event's version.
        """
        return self.events[-1].version if self.events else 0

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        if not must_reload:
            return
        # An event that arrives during the query now looks like a gap, which repeats the query.
        self.loaded = False
        self.events = []
        self.row = None
        events, row = await run_query(self.kind, self._read)
        if len(events) >= len(self.events):
            self.events = list(events)
        if row is not None:
            self.apply_row(row, as_of_ms)
        self.revision += 1

    def apply_event(self, item: FeedItem) -> None:
        if item.event.version <= self.version:
            return
        if item.event.version != self.version + 1 or item.event.abridged:
            self.invalidate()
            return
        self.events.append(item.event)
        if len(self.events) > TRANSACTION_EVENTS:
            # Drop from the middle, which holds the retries. The first events describe the
            # transaction.
            del self.events[TRANSACTION_EVENTS // 2]
        self.revision += 1

    def apply_row(self, row: ObjectRow, as_of_ms: int) -> None:
        is_newer = self.row is None or row.version >= self.row.version
        if is_newer and isinstance(row, TransactionDisplayRow):
            self.row = row
            self.revision += 1

    def since(self, version: int) -> list[EventRow]:
        """Return the transaction's events whose version is higher than `version`."""
        return [event for event in self.events if event.version > version]

    def _read(self) -> tuple[tuple[EventRow, ...], TransactionDisplayRow | None]:
        with query_timeout():
            return event_queries.transaction_events(self.key), transaction_queries.get_row(self.key)
