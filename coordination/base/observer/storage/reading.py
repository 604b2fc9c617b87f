"""Reads events by their position in the feed (`seq`), from rows and batches alike.

The view `concord_event` shows the same events, but cannot skip the batches that a query does not
need. Functions that take `using` raise the errors of `database.run`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from coordination.base.observer.storage.batch_format import decode_batch
from coordination.connections.django_db import database
from coordination.kernel.events import StoreEvent

BATCHED: Final = ("lock", "counter", "queue", "optimistic")
"""The object types whose events are stored in batches, except for the events of operators."""
_IN_BATCHES: Final = [*BATCHED, "transaction"]  # whose events are packed after their audit
WINDOW_ROWS: Final = 2_000
WINDOW_BATCHED_EVENTS: Final = 1_000

ROW_JSON: Final = """json_build_array(kind, object, name, version,
    (extract(epoch FROM at) * 1000000)::bigint, node, actor, data, id, coalesce(seq, 0))"""
"""The SQL for one row of `concord_event_row`, as the arguments of `StoreEvent`."""
BATCH_JSON: Final = """json_build_array(
    object, first_seq, newest_us, offsets, ages, removed::text, body)"""
"""The SQL for one row of `concord_event_batch`, as the argument of `decode_batch`."""

_GIVEN: Final = "given AS (SELECT %s::bigint AS after, %s::bigint AS until, %s::text[] AS types)"
# One statement, so that it sees an event exactly once while a row is being packed into a batch.
# `object || ''` matches no index, so that PostgreSQL scans the range and not the whole object type.
EVENTS_BETWEEN: Final = f"""
WITH {_GIVEN}
SELECT (SELECT json_agg({ROW_JSON})::text FROM concord_event_row
        WHERE seq > after AND seq <= until AND (types IS NULL OR object || '' = ANY(types))),
    (SELECT json_agg({BATCH_JSON})::text
        FROM unnest(coalesce(types, ARRAY{_IN_BATCHES})) AS t(type), LATERAL (
            SELECT * FROM concord_event_batch
            WHERE object = type AND first_seq <= until AND last_seq > after
                AND last_seq <= coalesce((SELECT min(last_seq) FROM concord_event_batch
                    WHERE object = type AND last_seq >= until), until)
            OFFSET 0) b)
FROM given
"""  # noqa: S608
NEWEST_SEQ: Final = f"""
SELECT greatest(0, (SELECT max(seq) FROM concord_event_row),
    max((SELECT max(last_seq) FROM concord_event_batch WHERE object = type)))
FROM unnest(ARRAY{_IN_BATCHES}) AS t(type)
"""  # noqa: S608
_WINDOW: Final = f"""
WITH given AS (SELECT %s::text AS type, %s::bigint AS after, %s::bigint AS until), bound AS (
    SELECT least(until,
        (SELECT seq FROM concord_event_row WHERE seq > after
            ORDER BY seq OFFSET {WINDOW_ROWS - 1} LIMIT 1),
        (SELECT last_seq FROM (
            SELECT last_seq, sum(size) OVER (ORDER BY last_seq) AS total FROM concord_event_batch
            WHERE object = type AND last_seq > after ORDER BY last_seq) b
            WHERE total >= {WINDOW_BATCHED_EVENTS} LIMIT 1)) AS seq
    FROM given
)
SELECT least(after, (SELECT first_seq - 1 FROM concord_event_batch
        WHERE object = type AND last_seq > after ORDER BY last_seq LIMIT 1)),
    coalesce((SELECT CASE WHEN first_seq <= seq THEN last_seq END FROM concord_event_batch
        WHERE object = type AND last_seq >= seq ORDER BY last_seq LIMIT 1), seq)
FROM given, bound
"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class HistoryWindow:
    """A range of positions in the event feed: above `after`, and up to and including `until`."""

    after: int
    until: int


def parse_rows(text: str | None) -> list[StoreEvent]:
    """Return the events in the result of `json_agg(ROW_JSON)`."""
    return [StoreEvent(*row) for row in json.loads(text)] if text else []


def parse_events(reply: Sequence[Any], after: int, until: int) -> list[StoreEvent]:
    """Return the events in the row that `EVENTS_BETWEEN` selected, in feed order."""
    rows, batches = reply
    events = parse_rows(rows)
    for batch in json.loads(batches) if batches else ():
        events += [event for event in decode_batch(batch) if after < event.seq <= until]
    events.sort(key=attrgetter("seq"))
    return events


def read_events(using: str, after: int, until: int, *object_types: str) -> list[StoreEvent]:
    """Return the events with `after < seq <= until` in feed order, by default of all types."""
    if until <= after:
        return []
    params = (after, until, list(object_types) or None)
    return parse_events(database.rows(using, EVENTS_BETWEEN, params)[0], after, until)


def next_window(using: str, object_type: str, after: int, until: int) -> HistoryWindow:
    """Return the next range of feed positions to read, with at most a few thousand events.

    Only `object_type` events count. The range lies between `after` and `until`, except that either
    end is extended if it would split a stored batch of events.
    """
    params = (object_type, after, until)
    return HistoryWindow(*database.rows(using, _WINDOW, params)[0])


def history_pages(using: str, object_type: str) -> Iterator[list[StoreEvent]]:
    """Yield all observed events of one type in feed order, a few thousand at a time."""
    after, newest = 0, database.value(using, NEWEST_SEQ)
    while after < newest:
        until = next_window(using, object_type, after, newest).until
        if events := read_events(using, after, until, object_type):
            yield events
        after = until
