"""Reads and changes the events of given transactions or caches, in rows and batches alike.

Functions that take `using` raise the errors of `database.run`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from operator import attrgetter
from typing import Any, Final

from coordination.base.observer.storage.batch_format import decode_batch, encode_batch
from coordination.base.observer.storage.name_index import add_names, batches_named, delete_names
from coordination.base.observer.storage.reading import BATCH_JSON, ROW_JSON, parse_rows
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent

_SOURCE: Final = "concord_event_batch"
# The index refers to a batch by its negated `last_seq`, which no batch of records has as its id.
_ENTRIES: Final = "SELECT unnest(%s::text[]), -(%s::bigint)"
_BATCHES: Final = f"""concord_event_batch
    WHERE object = %s AND last_seq = ANY(ARRAY(SELECT -unnest({batches_named(_SOURCE)})))"""
# One statement, so that it sees an event exactly once while it is being packed.
_READ: Final = f"""
SELECT (SELECT json_agg({ROW_JSON})::text FROM ({{rows}}) e),
    (SELECT json_agg({BATCH_JSON})::text FROM {_BATCHES})"""  # noqa: S608
_ROWS: Final = """
SELECT id, seq, kind, object, name, version, at, node, actor, data - %s::text[] AS data
FROM concord_event_row WHERE object = %s AND name = ANY(%s::text[])"""
_LOCK: Final = f"SELECT last_seq, {BATCH_JSON}::text FROM {_BATCHES} ORDER BY last_seq FOR UPDATE"  # noqa: S608
_DELETE: Final = "DELETE FROM concord_event_batch WHERE object = %s AND last_seq = %s"
_REPLACE: Final = """
UPDATE concord_event_batch
SET first_seq = %(first_seq)s, newest_us = %(newest_us)s, size = %(size)s,
    offsets = %(offsets)s::int[], ages = %(ages)s::bigint[], body = %(body)s::json, removed = '{}'
WHERE object = %(object)s AND last_seq = %(last_seq)s"""


def read_histories(
    using: str, object_type: str, names: Sequence[str], *, unneeded: Sequence[str] = ()
) -> dict[str, list[StoreEvent]]:
    """Return the events of each named object in version order. Unobserved ones have `seq` 0.

    The keys `unneeded` may be left out of the events' data.
    """
    rows = Statement(_ROWS, (list(unneeded), object_type, list(names)))
    statement = with_batches(rows, object_type, names)
    return parse_histories(database.run(using, statement)[0].rows[0], names)


def with_batches(rows: Statement, object_type: str, names: Sequence[str]) -> Statement:
    """Return a statement that reads the event rows of `rows`, and the named objects' batches."""
    return Statement(_READ.format(rows=rows.sql), (*rows.params, object_type, list(names)))


def parse_histories(reply: Sequence[Any], names: Sequence[str]) -> dict[str, list[StoreEvent]]:
    """Return each object's events in version order, from the row that `with_batches` selected."""
    rows, batches = reply
    histories: dict[str, list[StoreEvent]] = {name: [] for name in names}
    events = parse_rows(rows)
    for batch in json.loads(batches or "[]"):
        events += [event for event in decode_batch(batch) if event.name in histories]
    for event in sorted(events, key=attrgetter("version")):
        histories[event.name].append(event)
    return histories


def index_batch(events: Sequence[StoreEvent]) -> Statement:
    """Return the statement that lets readers find the new batch of `events` by their names."""
    names = [event.name for event in events]
    return Statement(add_names(_SOURCE, _ENTRIES), (names, events[-1].seq))


def delete_packed(using: str, object_type: str, names: Collection[str]) -> None:
    """Erase the named objects' events from their batches. Call it inside a transaction."""
    statements = []
    rows = database.rows(using, _LOCK, (object_type, list(names)))
    for last_seq, batch in rows:
        kept = [event for event in decode_batch(json.loads(batch)) if event.name not in names]
        statements.append(replace_batch(object_type, last_seq, kept))
        statements.append(Statement(delete_names(_SOURCE, _ENTRIES), (list(names), last_seq)))
    if statements:
        database.run(using, *statements)


def replace_batch(object_type: str, last_seq: int, events: Sequence[StoreEvent]) -> Statement:
    """Return the statement that leaves only `events` in a batch that the caller has locked."""
    if not events:
        return Statement(_DELETE, (object_type, last_seq))
    batch = encode_batch(events)
    params = {
        "object": object_type,
        "last_seq": last_seq,
        "first_seq": events[0].seq,
        "newest_us": batch.newest_us,
        "size": len(events),
        "offsets": batch.offsets,
        "ages": batch.ages,
        "body": batch.body,
    }
    return Statement(_REPLACE, params)
