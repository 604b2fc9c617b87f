"""Builds the SQL that stores events which already have an id and a feed position. Does no I/O."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from math import ceil
from typing import Any, Final

from coordination.base.observer.cursors import FEED_SHIFT
from coordination.base.observer.storage.batch_format import encode_batch
from coordination.connections.django_db.database import Statement
from coordination.kernel import text_sanitizer
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import us_to_iso

BATCH_SIZE_MAX: Final = 2_000
INDEXED_BY_NAME: Final = "counter"
"""The object type whose batches list their objects, for `concord_recent_counter_events`."""

_INSERT_BATCH: Final = f"""
INSERT INTO concord_event_batch
    (object, first_seq, last_seq, newest_us, size, names, offsets, ages, body)
SELECT %(object)s, %(first_seq)s::bigint + shift, %(last_seq)s::bigint + shift,
    %(newest_us)s::bigint, %(size)s::int, %(names)s::text[], %(offsets)s::int[],
    %(ages)s::bigint[], %(body)s::json
FROM {FEED_SHIFT}
"""  # noqa: S608
_INSERT_ROWS: Final = f"""
INSERT INTO concord_event_row (id, seq, kind, object, name, version, at, node, actor, data)
SELECT id, seq + shift, kind, object, name, version, at, node, actor, data
FROM jsonb_populate_recordset(NULL::concord_event_row, %(rows)s::jsonb), {FEED_SHIFT}
ON CONFLICT (object, name, version) DO NOTHING
"""  # noqa: S608
_UNSTORABLE: Final = ("\\u0000", "\\ud", "NaN", "Infinity")


def insert_events(events: Sequence[StoreEvent], guessed_end: int | None = None) -> list[Statement]:
    """Return the statements that store events of one object type, which are in feed order.

    Many events are packed into one row. Only an operator's action gets a row of its own. Values
    that PostgreSQL cannot store, such as NaN, are replaced in `events` by text, because a failing
    insert would block all later events.

    The observer guesses the events' feed positions (`seq`) before it reserves the real ones. For
    such events, `guessed_end` is the guessed position of the last event in the database
    transaction. The SQL uses it to turn the guesses into the real positions (see `FEED_SHIFT`).
    """
    statements = _statements(events, guessed_end)
    texts = [each for statement in statements for each in statement.values if type(each) is str]
    if any(pattern in text for text in texts for pattern in _UNSTORABLE):
        make_storable(events)
        return _statements(events, guessed_end)
    return statements


def insert_rows(events: Sequence[StoreEvent], guessed_end: int | None = None) -> list[Statement]:
    """Return a list with the statement that inserts one row per event; empty without events."""
    rows = [
        {
            "id": event.id,
            "seq": event.seq,
            "kind": event.kind,
            "object": event.object,
            "name": event.name,
            "version": event.version,
            "at": us_to_iso(event.at_us),
            "node": event.node,
            "actor": event.actor,
            "data": event.data,
        }
        for event in events
    ]
    params = {"rows": json.dumps(rows), "guessed_end": guessed_end}
    return [Statement(_INSERT_ROWS, params)] if rows else []


def make_storable(events: Sequence[StoreEvent]) -> None:
    """Replace NUL characters, lone surrogates, NaN and infinities in the events by text."""
    for event in events:
        fields = [event.kind, event.name, event.node, event.actor, event.data]
        event.kind, event.name, event.node, event.actor, event.data = _storable(fields)


def _statements(events: Sequence[StoreEvent], guessed_end: int | None) -> list[Statement]:
    batched = [event for event in events if not event.actor]
    statements = insert_rows([event for event in events if event.actor], guessed_end)
    if batched:
        size = ceil(len(batched) / ceil(len(batched) / BATCH_SIZE_MAX))
        for start in range(0, len(batched), size):
            statements.append(insert_batch(batched[start : start + size], guessed_end))
    return statements


def insert_batch(events: Sequence[StoreEvent], guessed_end: int | None = None) -> Statement:
    """Return the statement that stores events of one type, in feed order, as one batch."""
    batch, object_type = encode_batch(events), events[0].object
    names = list({event.name for event in events}) if object_type == INDEXED_BY_NAME else None
    params = {
        "object": object_type,
        "first_seq": events[0].seq,
        "last_seq": events[-1].seq,
        "newest_us": batch.newest_us,
        "size": len(events),
        "offsets": batch.offsets,
        "ages": batch.ages,
        "body": batch.body,
        "names": names,
        "guessed_end": guessed_end,
    }
    return Statement(_INSERT_BATCH, params)


def _storable(value: Any) -> Any:
    if isinstance(value, str):
        return text_sanitizer.storable(value)
    if isinstance(value, Mapping):
        return {_storable(key): _storable(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_storable(each) for each in value]
    if isinstance(value, float) and value - value != 0:
        return str(value)
    return value
