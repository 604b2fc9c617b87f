"""Reads the feed's position, and the event rows that the observer has not processed yet."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from coordination.base.observer.cursors import FEED_CURSOR, CursorMove, move_cursors
from coordination.base.observer.storage.named_events import read_histories
from coordination.base.observer.storage.reading import BATCHED, ROW_JSON, parse_rows
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent

ROW_SHARDS: Final = 16
PAGE_EVENTS_MAX: Final = 5_000
PAGE_BYTES_MAX: Final = 1_500_000

READ_POSITION: Final = f"""
SELECT seq, epoch, clock_timestamp() FROM concord_cursor WHERE name = '{FEED_CURSOR}'
"""  # noqa: S608
CREATE_CURSOR: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, 0, %s) ON CONFLICT (name) DO NOTHING
"""
# The second word of a name is the same for all events of a queue, and all shards of a counter.
_SHARD: Final = f"""hashtext(CASE WHEN object IN ('counter', 'queue') THEN split_part(name, ' ', 2)
    ELSE name END) & {ROW_SHARDS - 1}"""
READ_PENDING: Final = f"""
WITH page AS (
    SELECT *, {_SHARD} AS shard,
        sum(pg_column_size(data)) OVER (ORDER BY id) - pg_column_size(data) AS bytes_before
    FROM concord_event_row
    WHERE seq IS NULL AND {_SHARD} = ANY(%s::int[]) AND (id > %s OR object IN {BATCHED})
    ORDER BY id LIMIT %s
)
SELECT json_agg({ROW_JSON})::text,
    count(*) < (SELECT count(*) FROM page),
    (SELECT json_object_agg(name, coalesce(seq, 0))::text
        FROM (SELECT DISTINCT 'rows:' || shard AS name FROM page) s
        LEFT JOIN concord_cursor USING (name)),
    (SELECT json_object_agg(object, events)::text
        FROM (SELECT object, sum(events) AS events FROM concord_event_gap GROUP BY object) g)
FROM page WHERE bytes_before < {PAGE_BYTES_MAX}
"""  # noqa: S608
# Writes at most once a second, however many observers run.
HEARTBEAT: Final = """
UPDATE concord_cursor SET updated_at = clock_timestamp()
WHERE name = %s AND updated_at < clock_timestamp() - interval '1 second'
"""
NEW_EPOCH: Final = "UPDATE concord_cursor SET epoch = %s WHERE name = %s AND epoch = %s"


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedPosition:
    """How far observers have numbered events for the feed, the ordered stream of all events.

    `seq` is the last sequence number assigned. `epoch` is an id that changes whenever the feed's
    Redis stream is restarted. `now` is the database's current time.
    """

    seq: int
    epoch: str
    now: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingPage:
    """A page of the oldest event rows that no observer has processed yet, in id order."""

    position: FeedPosition
    events: list[StoreEvent]
    has_more: bool
    cursors: Mapping[str, int]
    """The number of batches committed so far in each of the events' shards, by cursor name."""
    dropped: Mapping[str, int]
    """How many rows of each object type were ever deleted before an observer had read them."""

    def claim(self) -> Statement:
        """Return compare-and-set SQL that lets only one observer commit this page's events.

        Events are divided into shards by object. The statement fails if another observer has
        committed events in one of this page's shards since the page was read.
        """
        return move_cursors(
            [CursorMove(name, seq, "", seq + 1, "") for name, seq in self.cursors.items()]
        )


class EventLog:
    """Reads the event rows and the feed's position in the database `using`.

    Methods can raise StatementError, ConnectionLost or StoreUnavailable.
    """

    def __init__(self, using: str) -> None:
        self.using = using

    def position(self) -> FeedPosition:
        """Return the position of the event feed: the sequence number of its latest event.

        Create the `Cursor` row that stores this number if necessary.
        """
        return self._position(database.rows(self.using, READ_POSITION))

    def pending(self, shards: Collection[int], *, after_id: int = 0) -> PendingPage:
        """Return the oldest event rows in `shards` that no observer has processed yet.

        Rows with an id up to `after_id` are skipped, so that the caller can read past events that
        are waiting for a missing earlier event. The object types in `BATCHED` never wait, so their
        rows are never skipped.
        """
        # Read the position second, so that it covers every batch that the cursors have counted.
        page, position = database.run(
            self.using,
            Statement(READ_PENDING, (list(shards), after_id, PAGE_EVENTS_MAX)),
            Statement(READ_POSITION),
        )
        rows, is_cut, cursors, dropped = page.rows[0]
        events = parse_rows(rows)
        return PendingPage(
            position=self._position(position.rows),
            events=events,
            has_more=is_cut or len(events) == PAGE_EVENTS_MAX,
            cursors=database.load_json(cursors) or {},
            dropped=database.load_json(dropped) or {},
        )

    def history(self, object_type: str, name: str, ids: Sequence[int] = ()) -> list[StoreEvent]:
        """Return one object's events in version order.

        Events that no observer has processed yet are left out, unless their id is in `ids`.
        """
        events = read_histories(self.using, object_type, [name])[name]
        return [event for event in events if event.seq or event.id in ids]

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

    def _position(self, rows: Sequence[Sequence[Any]]) -> FeedPosition:
        if not rows:
            database.run(self.using, Statement(CREATE_CURSOR, (FEED_CURSOR, new_epoch())))
            return self.position()
        seq, epoch, now = rows[0]
        return FeedPosition(seq=seq, epoch=epoch, now=now)


def new_epoch() -> str:
    """Return a random id for the event feed's epoch.

    The id is replaced whenever the feed's Redis stream is restarted, which makes readers reload.
    """
    return secrets.token_hex(6)
