"""Database queries for the dashboard's log of recorded events.

Also reads the feed position: the sequence number of the latest event, from which a page's live
updates continue.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Final

from django.db import connections

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.storage.named_events import parse_histories, with_batches
from coordination.base.observer.storage.reading import (
    EVENTS_BETWEEN,
    NEWEST_SEQ,
    parse_events,
)
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.models import Cursor

from ..database import records_alias
from ..format.timestamps import epoch_ms
from ..limits import TRANSACTION_EVENTS
from .rows import EventRow

_TRANSACTION_EVENTS: Final = """
WITH events AS NOT MATERIALIZED (
    SELECT * FROM concord_event_row WHERE object = 'transaction' AND name = %s AND seq IS NOT NULL
)
(SELECT * FROM events ORDER BY version LIMIT %s)
UNION (SELECT * FROM events ORDER BY version DESC LIMIT %s)
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObserverPosition:
    """A position in the live event feed.

    `seq` is the last sequence number that the observer assigned. `epoch` changes when the feed's
    Redis stream is lost, which makes clients reload their state.
    """

    seq: int
    epoch: str


def feed_position() -> ObserverPosition:
    """Return the live feed's current position: the last sequence number that the observer gave an
    event.

    Before the observer has processed any events, `seq` is 0 and `epoch` is empty.
    """
    row = (
        Cursor.objects.using(records_alias())
        .filter(name=FEED_CURSOR)
        .values("seq", "epoch")
        .first()
    )
    return (
        ObserverPosition(seq=row["seq"], epoch=row["epoch"])
        if row
        else ObserverPosition(seq=0, epoch="")
    )


def transaction_events(gid: str, *, is_complete: bool = False) -> tuple[EventRow, ...]:
    """Return a transaction's events in order, at most `TRANSACTION_EVENTS` of them.

    If there are more, the earliest and the latest are returned and those in the middle are omitted,
    unless `is_complete` asks for all.
    """
    half = sys.maxsize if is_complete else TRANSACTION_EVENTS // 2
    rows = Statement(_TRANSACTION_EVENTS, (gid, half, half))
    statement = with_batches(rows, "transaction", [gid])
    with connections[records_alias()].cursor() as cursor:
        cursor.execute(statement.sql, statement.params)
        events = parse_histories(cursor.fetchone(), [gid])[gid]
    del events[half:-half]
    return tuple(map(_from_event, events))


def events_after(seq: int, *, limit: int) -> list[EventRow]:
    """Return the events with sequence numbers from `seq + 1` to `seq + limit`, oldest first."""
    with connections[records_alias()].cursor() as cursor:
        cursor.execute(EVENTS_BETWEEN, (seq, seq + limit, None))
        return list(map(_from_event, parse_events(cursor.fetchone(), seq, seq + limit)))


def latest_events(limit: int) -> tuple[EventRow, ...]:
    """Return the events that have the last `limit` sequence numbers, oldest first."""
    with connections[records_alias()].cursor() as cursor:
        cursor.execute(NEWEST_SEQ)
        (newest,) = cursor.fetchone()
    return tuple(events_after(newest - limit, limit=limit))


def _from_event(event: StoreEvent) -> EventRow:
    return EventRow(
        seq=event.seq,
        kind=event.kind,
        object=event.object,
        name=event.name,
        version=event.version,
        at_ms=epoch_ms(event.at) or 0,
        node=event.node,
        actor=event.actor,
        data=event.data,
    )
