"""Database queries for the dashboard's log of recorded events.

Also reads the feed position: the sequence number of the latest event, from which a page's live
updates continue.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from django.db.models import QuerySet

from coordination.models import Cursor, Event
from coordination.observing.event_log import FEED_CURSOR

from ..database import records_alias
from ..format.timestamps import epoch_ms
from ..limits import TRANSACTION_EVENTS
from .rows import EventRow

_COLUMNS: Final = ("seq", "kind", "object", "name", "version", "at", "node", "actor", "data")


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


def transaction_events(gid: str) -> tuple[EventRow, ...]:
    """Return a transaction's events in order, at most `TRANSACTION_EVENTS` of them.

    If there are more, the earliest and the latest are returned and those in the middle are omitted.
    """
    queryset = _events().filter(object="transaction", name=gid, seq__isnull=False)
    half = TRANSACTION_EVENTS // 2
    last = [_row(row) for row in queryset.order_by("-version").values(*_COLUMNS)[:half]][::-1]
    if len(last) < half:
        return tuple(last)
    first = queryset.filter(version__lt=last[0].version).order_by("version")
    return (*(_row(row) for row in first.values(*_COLUMNS)[:half]), *last)


def events_after(seq: int, *, limit: int) -> list[EventRow]:
    """Return the events after feed position `seq`, oldest first."""
    queryset = _events().filter(seq__gt=seq).order_by("seq").values(*_COLUMNS)[:limit]
    return [_row(row) for row in queryset]


def latest_events(limit: int) -> tuple[EventRow, ...]:
    """Return the most recent events of all objects, oldest first."""
    queryset = _events().filter(seq__isnull=False).order_by("-seq").values(*_COLUMNS)[:limit]
    return tuple(_row(row) for row in queryset)[::-1]


def _events() -> QuerySet[Event]:
    return Event.objects.using(records_alias())


def _row(row: dict[str, Any]) -> EventRow:
    return EventRow(
        seq=row["seq"] or 0,
        kind=row["kind"],
        object=row["object"],
        name=row["name"],
        version=row["version"],
        at_ms=epoch_ms(row["at"]) or 0,
        node=row["node"],
        actor=row["actor"],
        data=row["data"],
    )
