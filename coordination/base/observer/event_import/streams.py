"""Reads a store's own event stream from a cursor, and detects lost events. Does no I/O.

Each shard of a store numbers its events with increasing positions, in the order in which they
happened. A shard may trim its oldest events, and after a failure it may lose its newest. It never
loses events from the middle of the stream.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol
from zlib import crc32


class TimestampedEvent(Protocol):
    """Any event that has a timestamp."""

    @property
    def at_us(self) -> int:
        """The event's time in microseconds, by the store's clock."""


# The classes with one instance per event are not frozen, because that is slower to build.


@dataclass
class StreamEntry[EventT: TimestampedEvent]:
    """One event as read from a store's event stream, with its position in that stream."""

    position: int
    checksum: str
    """A short hash of the entry. It shows whether a position was reused for another event."""
    event: EventT | None
    """The parsed event, or None if the entry cannot be parsed."""
    ignored: bool = False
    """Whether the importer skips this event.

    A skipped event concerns the store as a whole, and not one object in it, such as a lock.
    """


@dataclass(frozen=True, kw_only=True)
class StreamPage[EventT: TimestampedEvent]:
    """Consecutive entries read from one shard of a store's event stream.

    The first entry is the one at the requested position, unless the store no longer has it.
    """

    entries: Sequence[StreamEntry[EventT]]
    untrimmed: bool
    """Whether the requested position is known not to have been trimmed.

    It matters only if the page lacks the entry at that position, as it always does for position 0.
    """
    has_more: bool
    """Whether more entries follow this page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamCursor:
    """How far one of a store's event streams (a shard) has been imported into the event log."""

    position: int = 0
    generation: int = 0
    """A counter that increases each time this event stream loses events.

    Stored events, and the monitoring rows that are built from them, call it `era`.
    """
    missing: bool = False
    """Whether the monitoring rows that are built from this stream need repair after lost events."""
    checksum: str = ""
    """The checksum of the entry at `position`, or empty if it is unknown."""
    newest_us: int = 0
    """The latest timestamp of any imported event."""
    floor_us: int = 0
    """Events with a timestamp up to this time are skipped, because they are already imported.

    It is set while a stream is read again from its start, after the store lost its newest events.
    """

    def text(self) -> str:
        """Serialise all fields except `position` as one string, which `parse` reads back.

        The importer saves its progress in a row of the `Cursor` model, with this string in the
        `epoch` column.
        """
        status = "missing" if self.missing else "whole"
        return f"{self.generation}:{status}:{self.checksum}:{self.newest_us}:{self.floor_us}"

    @classmethod
    def parse(cls, position: int, text: str) -> StreamCursor:
        """Build a `StreamCursor` from a saved `Cursor` row.

        `position` is the row's `seq` column. `text` is its `epoch` column, which holds the result
        of `text()`.
        """
        generation, status, checksum, newest, floor = text.split(":")
        return cls(
            position=position,
            generation=int(generation),
            missing=status == "missing",
            checksum=checksum,
            newest_us=int(newest),
            floor_us=int(floor),
        )


@dataclass
class ImportedEvent[EventT: TimestampedEvent]:
    """An event to import, with its position in the store's stream and the stream's generation.

    The generation is a counter that increases each time the store loses events.
    """

    position: int
    generation: int
    event: EventT


@dataclass(frozen=True)
class ShardBatch[EventT: TimestampedEvent]:
    """The new events that the importer has read from one shard of a store."""

    alias: str
    shard: int
    start: StreamCursor
    end: StreamCursor
    events: Sequence[ImportedEvent[EventT]]
    has_more: bool
    went_back: bool = False
    """Whether the store has lost an event that was already imported. See `has_gone_back`."""

    @property
    def lost_events(self) -> bool:
        """Whether this read discovered that the store has lost events."""
        return self.end.generation != self.start.generation


class EventSource[EventT: TimestampedEvent](Protocol):
    """The event streams of one store. Methods raise StoreUnavailable or OutcomeUnknown."""

    alias: str
    shards: int

    def read(self, after: Mapping[int, int], *, limit: int) -> Mapping[int, StreamPage[EventT]]:
        """Read the next page of events from each of the store's event streams (shards).

        `after` maps each shard to the position of its last imported entry. A page has that entry
        and up to `limit` more. The entry is read again to detect lost events: if it still exists,
        no later event has been trimmed.
        """


def entry_checksum(entry: bytes) -> str:
    """Return a checksum of a stream entry.

    A store that lost its newest events reuses their positions. The checksum shows whether the entry
    at a position is still the one that was imported.
    """
    return f"{crc32(entry):08x}"


def page_from_rows[EventT: TimestampedEvent](
    rows: Sequence[Any], event: Callable[[Any], EventT | None], *, first: int | None, limit: int
) -> StreamPage[EventT]:
    """Build a page of events from the rows of an event table.

    The first column of each row is the event's position, which counts from 1.

    Args:
        rows: at most `limit` rows, and one more if further rows exist.
        event: parses a row.
        first: the position of the oldest event that the table still has.
    """
    entries = [
        StreamEntry(
            position=row[0], checksum=entry_checksum(json.dumps(row).encode()), event=event(row)
        )
        for row in rows
    ]
    return StreamPage(entries=entries, untrimmed=first in (None, 1), has_more=len(rows) > limit)


def advance_cursor[EventT: TimestampedEvent](
    cursor: StreamCursor, page: StreamPage[EventT]
) -> tuple[StreamCursor, list[ImportedEvent[EventT]]]:
    """Return the cursor advanced past `page`, and the page's events that are not yet imported."""
    entries = list(page.entries)
    overlap = entries[0] if entries and entries[0].position == cursor.position else None
    if cursor.position and (
        not entries or (overlap and cursor.checksum not in ("", overlap.checksum))
    ):
        return _rewind(cursor), []
    if overlap:
        del entries[0]
    elif entries and (cursor.position or not page.untrimmed):
        cursor = _mark_gap(cursor)
    imported: list[ImportedEvent[EventT]] = []
    newest_us, floor_us = cursor.newest_us, cursor.floor_us
    for entry in entries:
        event = entry.event
        if event is None:
            cursor = _mark_gap(cursor)
        elif not entry.ignored and event.at_us > floor_us:
            newest_us, floor_us = max(newest_us, event.at_us), 0
            imported.append(ImportedEvent(entry.position, cursor.generation, event))
    if not entries:
        return cursor, imported
    last = entries[-1]
    return replace(
        cursor,
        position=last.position,
        checksum=last.checksum,
        newest_us=newest_us,
        floor_us=floor_us,
    ), imported


def has_gone_back(cursor: StreamCursor, page: StreamPage[Any]) -> bool:
    """Return whether the last imported entry is gone or replaced, other than by trimming."""
    if not cursor.position:
        return False
    if not page.entries:
        return True  # trimming always leaves the newest entries
    first = page.entries[0]
    if first.position != cursor.position:
        return page.untrimmed
    return bool(cursor.checksum and first.checksum) and cursor.checksum != first.checksum


def _rewind(cursor: StreamCursor) -> StreamCursor:
    """Rewind the cursor, because the store lost its newest events and has reused their positions.

    The stream is read again from its start. Only timestamps show which of its events were already
    imported, so some are missed if the store's clock was also set back.
    """
    return replace(_mark_gap(cursor), position=0, checksum="", floor_us=cursor.newest_us)


def _mark_gap(cursor: StreamCursor) -> StreamCursor:
    return replace(cursor, generation=cursor.generation + 1, missing=True)
