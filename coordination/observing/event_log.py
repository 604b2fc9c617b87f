"""Reads the events in `concord_event`, and numbers them to form one ordered stream (the feed)."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.observing.cursors import move_cursor, run_if_cursor_unchanged
from coordination.observing.event_ordering import PendingEvent

FEED_CURSOR = "feed"
BATCH_EVENTS_MAX = 500

EVENT_COLUMNS: Final = "kind, object, name, version, at, node, actor, data"


def object_type_condition(object_type: str) -> str:
    """Return an SQL condition on the object type, for queries that read a range of `seq` values.

    The expression is written so that it cannot use an index. Otherwise PostgreSQL might scan all
    events of that type through the index, instead of scanning only the range.
    """
    return f"object || '' = '{object_type}'"


def event_from_row(row: Sequence[Any]) -> StoreEvent:
    """Build an event from the last columns of a row, which must be `EVENT_COLUMNS`."""
    kind, object_, name, version, at, node, actor, data = row[-8:]
    return StoreEvent(
        kind=kind,
        object=object_,
        name=name,
        version=version,
        at_us=to_us(at),
        node=node or "",
        actor=actor or "",
        data=database.load_json(data) or {},
    )


_FIELDS = f"id, seq, {EVENT_COLUMNS}"

READ_POSITION = "SELECT seq, epoch, clock_timestamp() FROM concord_cursor WHERE name = %s"
CREATE_CURSOR = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, %s) ON CONFLICT (name) DO NOTHING
"""
READ_UNSEQUENCED = f"""
SELECT {_FIELDS} FROM concord_event WHERE seq IS NULL AND id > %s ORDER BY id LIMIT %s
"""  # noqa: S608

ASSIGN_POSITIONS = """
UPDATE concord_event e SET seq = x.seq
FROM unnest(%s::bigint[], %s::bigint[]) AS x(id, seq) WHERE e.id = x.id
"""
# Writes at most once a second, however many observers run.
HEARTBEAT = """
UPDATE concord_cursor SET updated_at = clock_timestamp()
WHERE name = %s AND updated_at < clock_timestamp() - interval '1 second'
"""
BETWEEN = f"""
SELECT {_FIELDS} FROM concord_event WHERE seq > %s AND seq <= %s ORDER BY seq LIMIT %s
"""  # noqa: S608
HISTORY = f"""
SELECT {_FIELDS} FROM concord_event
WHERE object = %s AND name = %s AND (seq IS NOT NULL OR id = ANY(%s::bigint[])) ORDER BY version
"""  # noqa: S608
SEQUENCED = f"""
SELECT {_FIELDS} FROM concord_event
WHERE object = %s AND (name, version) > (%s, %s) AND seq IS NOT NULL
ORDER BY object, name, version LIMIT %s
"""  # noqa: S608
NEW_EPOCH = """
UPDATE concord_cursor SET epoch = %s WHERE name = %s AND epoch = %s RETURNING seq
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedPosition:
    """How far the observer has numbered events for the feed, the ordered stream of all events.

    `seq` is the last sequence number assigned. `epoch` is an id that changes whenever the feed's
    Redis stream is restarted. `now` is the database's current time.
    """

    seq: int
    epoch: str
    now: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class SequencedEvent:
    """An event with its sequence number (`seq`) in the feed, the ordered stream of all events."""

    seq: int
    id: int
    event: StoreEvent


class EventLog:
    """Reads and numbers the events in the database `using`, and stores the last number assigned.

    Methods can raise StatementError, ConnectionLost or StoreUnavailable.
    """

    def __init__(self, using: str) -> None:
        self.using = using

    def position(self) -> FeedPosition:
        """Return the last sequence number that the observer assigned, as a `FeedPosition`.

        The `Cursor` row that stores the number is created if it does not exist.
        """
        return self.pending(limit=0)[0]

    def pending(
        self, *, after_id: int = 0, limit: int = BATCH_EVENTS_MAX
    ) -> tuple[FeedPosition, list[PendingEvent]]:
        """Return the last sequence number assigned, as a `FeedPosition`, and the unnumbered events.

        The result has at most `limit` events, all with an id above `after_id`.
        """
        cursor, events = database.run(
            self.using,
            Statement(READ_POSITION, (FEED_CURSOR,)),
            Statement(READ_UNSEQUENCED, (after_id, limit)),
        )
        if not cursor.rows:
            database.run(self.using, Statement(CREATE_CURSOR, (FEED_CURSOR, new_epoch())))
            return self.pending(after_id=after_id, limit=limit)
        seq, epoch, now = cursor.rows[0]
        found = [PendingEvent(id=row[0], event=event_from_row(row)) for row in events.rows]
        return FeedPosition(seq=seq, epoch=epoch, now=now), found

    def commit(self, position: FeedPosition, ids: Sequence[int], *statements: Statement) -> None:
        """Number the events `ids` consecutively and run `statements`, in one transaction.

        The numbers are the events' positions in the ordered event feed, and continue from
        `position`. Raises CursorMoved if another observer has already advanced the feed.
        """
        last = position.seq + len(ids)
        seqs = list(range(position.seq + 1, last + 1))
        run_if_cursor_unchanged(
            self.using,
            move_cursor(FEED_CURSOR, before=position.seq, after=last),
            Statement(ASSIGN_POSITIONS, (list(ids), seqs)),
            *statements,
        )

    def between(self, after: int, until: int, *, limit: int) -> list[SequencedEvent]:
        """Return up to `limit` events with `after < seq <= until`, ordered by `seq`."""
        rows = database.run(self.using, Statement(BETWEEN, (after, until, limit)))[0].rows
        return [_sequenced(row) for row in rows]

    def history(self, object_type: str, name: str, ids: Sequence[int] = ()) -> list[StoreEvent]:
        """Return one object's events in version order.

        Events that the observer has not yet given a sequence number are left out, unless their id
        is in `ids`.
        """
        statement = Statement(HISTORY, (object_type, name, list(ids)))
        return [event_from_row(row) for row in database.run(self.using, statement)[0].rows]

    def sequenced(
        self, object_type: str, after: tuple[str, int] = ("", 0), *, limit: int
    ) -> list[SequencedEvent]:
        """Return up to `limit` events of one object type that the observer has already numbered.

        They are ordered by object name and then version, and start after the (name, version) pair
        `after`.
        """
        statement = Statement(SEQUENCED, (object_type, *after, limit))
        return [_sequenced(row) for row in database.run(self.using, statement)[0].rows]

    def renew_epoch(self, old: str) -> FeedPosition:
        """Replace the feed's epoch id, and return the updated `FeedPosition`.

        A new id tells readers that the Redis stream was restarted, so that they reload their data.
        The id stays unchanged if another observer has already replaced `old`.
        """
        database.run(self.using, Statement(NEW_EPOCH, (new_epoch(), FEED_CURSOR, old)))
        return self.position()

    def heartbeat(self) -> None:
        """Record that an observer is running, even though there are no new events."""
        database.run(self.using, Statement(HEARTBEAT, (FEED_CURSOR,)))


def new_epoch() -> str:
    """Return a random id for the event feed's epoch.

    The id is replaced whenever the feed's Redis stream is restarted, which makes readers reload.
    """
    return secrets.token_hex(6)


def _sequenced(row: Sequence[Any]) -> SequencedEvent:
    event = event_from_row(row)
    event.id, event.seq = row[:2]
    return SequencedEvent(seq=event.seq, id=event.id, event=event)
