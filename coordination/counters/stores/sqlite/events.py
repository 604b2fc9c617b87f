"""Reads counter events from SQLite, as a single stream whose positions are the row numbers."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from coordination.base.observer.event_import.streams import page_from_rows
from coordination.counters.core.types import CounterReading, CounterRules
from coordination.counters.stores.event_source import (
    CounterChangeEvent,
    CounterShardKey,
    CounterStreamPage,
)
from coordination.counters.stores.sqlite.store import SqliteCounterStore, read_stored
from coordination.kernel.timestamps import from_us

SHARD = 0

FROM = """
SELECT position, kind, name, version, at_us, node, call, before, after, note
FROM concord_counter_event WHERE position >= ? ORDER BY position LIMIT ?
"""
FIRST = "SELECT min(position) FROM concord_counter_event"
DELETE_OLD = """
DELETE FROM concord_counter_event WHERE position IN (
    SELECT position FROM concord_counter_event
    WHERE position < ? AND at_us < ? ORDER BY position LIMIT ?)
"""
LIVE = """
SELECT DISTINCT c.name
FROM concord_counter c LEFT JOIN concord_counter_tombstone t USING (name, version)
WHERE t.name IS NULL AND c.version > 0
"""

_Row = tuple[int, str, str, int, int, str, str, int, int, str]


class SqliteCounterEvents:
    """Implements `CounterEventSource` for SQLite."""

    shards = 1

    def __init__(self, counters: SqliteCounterStore) -> None:
        self.alias = counters.alias
        self._counters = counters

    def shard_of(self, _name: str) -> int:
        """Return 0: all counters in SQLite share one event stream."""
        return SHARD

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, CounterStreamPage]:
        """Return a page of counter events, starting at the row number that `after` gives.

        Both `after` and the result are keyed by stream shard. SQLite has only one.
        """
        with self._counters.reading() as raw:
            ((first,),) = raw.execute(FIRST).fetchall()
            rows = raw.execute(FROM, (after[SHARD], limit + 1)).fetchall()
        return {SHARD: page_from_rows(rows, _event, first=first, limit=limit)}

    def live(self) -> list[str]:
        with self._counters.reading() as raw:
            return [name for (name,) in raw.execute(LIVE).fetchall()]

    def states(self, cells: Sequence[CounterShardKey]) -> Mapping[CounterShardKey, CounterReading]:
        readings: dict[CounterShardKey, CounterReading] = {}
        with self._counters.reading() as raw:
            for cell in cells:
                stored = read_stored(raw, CounterRules(cell.name))
                if stored.version:
                    readings[cell] = stored
        return readings

    def forget(self, *, before: int, older_us: int, limit: int) -> int:
        """Delete up to `limit` old counter events, and return how many were deleted.

        An event is deleted only if its row number is below `before` and its timestamp, in
        microseconds, is older than `older_us`.
        """
        with self._counters.transaction() as raw:
            return raw.execute(DELETE_OLD, (before, older_us, limit)).rowcount


def _event(row: _Row) -> CounterChangeEvent | None:
    _position, kind, name, version, at_us, node, call, before, after, note = row
    try:
        from_us(at_us)
        fields = json.loads(note)
        return CounterChangeEvent(
            kind=kind,
            name=name,
            at_us=at_us,
            node=node,
            id=call,
            version=version,
            before=before,
            after=after,
            note={**fields},
        )
    except ValueError, OverflowError, TypeError:
        return None
