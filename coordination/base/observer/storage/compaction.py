"""Keeps the history of one object type small: packs it into large batches, and prunes its start.

Two cursors say how far each job has come. Each step is one transaction that locks both, so any
number of observers may run. Rows at or before the pruning cursor are snapshots, which stand in for
their objects' pruned events.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from coordination import conf
from coordination.base.observer.cursors import FEED_CURSOR, move_cursor
from coordination.base.observer.storage.reading import (
    ROW_JSON,
    HistoryWindow,
    next_window,
    parse_rows,
    read_events,
)
from coordination.base.observer.storage.writing import insert_events, insert_rows
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.kernel.events import StoreEvent

SMALL_BATCH_EVENTS: Final = 200
"""Batches with fewer events than this on average are merged, so that PostgreSQL compresses them."""

Summarizer = Callable[[Sequence[StoreEvent]], Sequence[StoreEvent]]
"""Returns one snapshot event for each object of the given events, which are about to be pruned."""

_CREATE_CURSORS: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, ''), (%s, 0, '') ON CONFLICT DO NOTHING
"""
_LOCK_CURSORS: Final = """
SELECT name, seq FROM concord_cursor WHERE name IN (%s, %s) FOR UPDATE SKIP LOCKED
"""
_READ_LIMITS: Final = """
SELECT coalesce((SELECT seq FROM concord_cursor WHERE name = %s), 0),
    coalesce((SELECT seq FROM concord_cursor WHERE name = %s), 0),
    (extract(epoch FROM clock_timestamp()) * 1000000)::bigint
"""
_ROWS_IN_WINDOW: Final = "concord_event_row WHERE object || '' = %s AND seq > %s AND seq <= %s"
_BATCHES_IN_WINDOW: Final = (
    "concord_event_batch WHERE object = %s AND last_seq > %s AND last_seq <= %s"
)
_IS_SCATTERED: Final = f"""
SELECT EXISTS (SELECT FROM {_ROWS_IN_WINDOW} AND actor = '')
    OR (SELECT count(*) > 1 AND avg(size) < {SMALL_BATCH_EVENTS} FROM {_BATCHES_IN_WINDOW})
"""  # noqa: S608
# A snapshot is its object's first row, so the later rows of an earlier release are not scanned.
_TAKE_SNAPSHOTS: Final = f"""
WITH taken AS (
    DELETE FROM concord_event_row WHERE id = ANY(ARRAY(
        SELECT first.id FROM unnest(%s::text[]) AS x(name), LATERAL (
            SELECT id, seq FROM concord_event_row e WHERE e.object = %s AND e.name = x.name
            ORDER BY version LIMIT 1) first
        WHERE first.seq <= %s))
    RETURNING *
) SELECT json_agg({ROW_JSON} ORDER BY seq)::text FROM taken
"""  # noqa: S608


def pruned_cursor(object_type: str) -> str:
    """Return the name of the `Cursor` row that tracks the deletion of one type's old events."""
    return f"{object_type}-pruned"


@dataclass(frozen=True, slots=True, kw_only=True)
class _CompactionPosition:
    pruned: int
    packed: int
    feed: int
    audited: int
    now_us: int


class HistoryCompactor:
    """Shrinks one object type's event history: merges small batches, and deletes old events.

    `prune` and `pack` each do one step, and return 0 once nothing is left to do. They raise the
    errors of `database.run`.
    """

    def __init__(
        self,
        using: str,
        object_type: str,
        *,
        audit_cursor: str,
        summarize: Summarizer | None = None,
    ) -> None:
        """Set up a compactor for the `object_type` events in the database `using`.

        Events are kept for COORDINATION["HISTORY"], and in any case until the auditor has checked
        them. `audit_cursor` names the `Cursor` row that records the auditor's progress.
        """
        self._using, self._type = using, object_type
        self._audit_cursor, self._summarize = audit_cursor, summarize
        self._pruned, self._packed = pruned_cursor(object_type), f"{object_type}-packed"
        self._history_us = round(conf.current().history_days * 86_400_000_000)

    def prune(self) -> int:
        """Delete the oldest events that are past their retention.

        If `summarize` was given, one snapshot event per object replaces the deleted events.
        """
        with self._locked() as position:
            if position is None or position.pruned >= position.audited:
                return 0
            window = next_window(self._using, self._type, position.pruned, position.audited)
            events = read_events(self._using, window.after, window.until, self._type)
            # A time far in the future, from a wrong clock, must not keep all later events.
            recent = (e.seq for e in events if abs(position.now_us - e.at_us) < self._history_us)
            end = min(next(recent, window.until + 1) - 1, position.audited)
            old = [event for event in events if event.seq <= end]
            if old:
                snapshots = self._snapshots(old, position.pruned)
                self._replace(window, *insert_rows(snapshots), *insert_events(events[len(old) :]))
            self._run(move_cursor(self._pruned, before=position.pruned, after=end))
            return end - position.pruned if window.until == end < position.audited else 0

    def pack(self) -> int:
        """Merge the next small batches of events into a larger one, which compresses better.

        Events that an earlier Concord release stored as individual rows are merged too.
        """
        with self._locked() as position:
            if (
                position is None
                or (after := max(position.packed, position.pruned)) >= position.feed
            ):
                return 0
            window = next_window(self._using, self._type, after, position.feed)
            if self._run(Statement(_IS_SCATTERED, (self._type, window.after, window.until) * 2)):
                events = read_events(self._using, window.after, window.until, self._type)
                self._replace(window, *insert_events(events))
            if window.until >= position.feed:
                return 0  # The newest batch is merged again with those that follow it.
            self._run(move_cursor(self._packed, before=position.packed, after=window.until))
            return window.until - after

    @contextmanager
    def _locked(self) -> Iterator[_CompactionPosition | None]:
        """In a transaction, lock the rows that track `prune` and `pack`, and yield their progress.

        Yield None if another observer has locked those rows.
        """
        names = (self._pruned, self._packed)
        self._run(Statement(_CREATE_CURSORS, names))
        with read_committed(self._using):
            locked, limits = database.run(
                self._using,
                Statement(_LOCK_CURSORS, names),
                Statement(_READ_LIMITS, (FEED_CURSOR, self._audit_cursor)),
            )
            cursors, (feed, audited, now_us) = dict(locked.rows), limits.rows[0]
            if len(cursors) < len(names):
                yield None
                return
            yield _CompactionPosition(
                pruned=cursors[self._pruned],
                packed=cursors[self._packed],
                feed=feed,
                audited=audited,
                now_us=now_us,
            )

    def _snapshots(self, old: Sequence[StoreEvent], pruned: int) -> Sequence[StoreEvent]:
        """Return one snapshot event per object, to replace the `old` events that are being pruned.

        Each object's previous snapshot is merged into the new one, and deleted from the database.
        """
        if self._summarize is None:
            return ()
        names = list({event.name for event in old})
        taken = database.value(self._using, _TAKE_SNAPSHOTS, (names, self._type, pruned))
        return self._summarize([*parse_rows(taken), *old])

    def _replace(self, window: HistoryWindow, *inserts: Statement) -> None:
        values = (self._type, window.after, window.until)
        deletes = [f"DELETE FROM {each}" for each in (_ROWS_IN_WINDOW, _BATCHES_IN_WINDOW)]  # noqa: S608
        database.run(self._using, *(Statement(sql, values) for sql in deletes), *inserts)

    def _run(self, statement: Statement) -> bool:
        """Run one statement, and return whether it selected a true value."""
        rows = database.run(self._using, statement)[0].rows
        return bool(rows and rows[0][0])
