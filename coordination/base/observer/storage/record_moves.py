"""Builds the SQL that moves records into and out of batches. Does no I/O.

Each move is one statement, so readers and crashes find every record exactly once.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from coordination.base.observer.storage.name_index import NAMES, add_names, delete_names
from coordination.base.observer.storage.record_format import BATCHES, RecordFormat
from coordination.connections.django_db.database import Statement

PAGE_ROWS: Final = 1_000
BATCH_RECORDS_MIN: Final = 12
"""PostgreSQL compresses only values of more than 2 KB."""
BATCH_RECORDS_MAX: Final = 100
"""A lookup decompresses a whole batch, and larger ones compress no better."""
PRUNED_BATCHES_MAX: Final = 20


def pack(layout: RecordFormat, *, before: object, within_s: float) -> Statement:
    """Pack the routine records on the page below `before`, or on the newest page if that is None.

    Only records that ended `within_s` ago or later are packed. The statement selects their number
    and the `before` of the next page, which is null after the last.
    """
    table = layout.table
    order = layout.order
    position = layout.position(order)
    below = "IS NOT NULL" if before is None else "< %s"
    routine = [f"r.{name} IS NOT DISTINCT FROM {value}" for name, value in layout.constants.items()]
    sql = f"""
WITH page AS (
    SELECT ctid, {order} FROM {table} WHERE {order} {below} ORDER BY {order} DESC LIMIT {PAGE_ROWS}
), routine AS (
    SELECT r.ctid FROM page, LATERAL (SELECT ctid, * FROM {table} WHERE ctid = page.ctid OFFSET 0) r
    WHERE {" AND ".join(routine)} AND {layout.condition}
        AND r.{layout.ended} > now() - %s * interval '1 second'
), taken AS (
    DELETE FROM {table} r WHERE ctid = ANY(ARRAY(
        SELECT ctid FROM {table} WHERE ctid = ANY(ARRAY(SELECT ctid FROM routine))
            AND (SELECT count(*) FROM routine) >= {BATCH_RECORDS_MIN} FOR UPDATE SKIP LOCKED))
    RETURNING to_jsonb(r) AS fields, {position} AS position, {layout.ended} AS ended_at
), divided AS (
    SELECT *, (fields ->> 'id')::bigint AS id,
        ntile((SELECT (count(*)::int - 1) / {BATCH_RECORDS_MAX} + 1 FROM taken))
            OVER (ORDER BY position) AS part
    FROM taken
), stored AS (
    INSERT INTO {BATCHES} (source, size, lowest, highest, oldest_at, ids, {table})
    SELECT '{table}', count(*), min(position), max(position), min(ended_at),
        int8range(min(id), max(id), '[]'),
        array_agg(jsonb_populate_record(NULL::{table}_packed, fields) ORDER BY position)
    FROM divided GROUP BY part ORDER BY part
    RETURNING id, {table} AS records
), packed AS (
    SELECT stored.id AS batch, r AS record FROM stored, unnest(records) r
), indexed AS ({add_names(table, _names(layout, "packed"))})
SELECT (SELECT count(*) FROM taken), CASE WHEN count(*) = {PAGE_ROWS} THEN min({order}) END
FROM page"""  # noqa: S608
    return Statement(sql, (within_s,) if before is None else (before, within_s))


def remove_sql(layout: RecordFormat, *, batches: str, records: str, to_rows: bool = False) -> str:
    """Return SQL that takes records out of their batches, and selects their number.

    Args:
        batches: the condition for a batch. Its parameters come first.
        records: the condition for the record `r` of the batch `b`.
        to_rows: whether the records become rows again, instead of being deleted.
    """
    table = layout.table
    restored = f""", restored AS (
    INSERT INTO {table} SELECT r.*
    FROM taken, jsonb_populate_record(NULL::{table}, to_jsonb(record)) r ON CONFLICT DO NOTHING)"""  # noqa: S608
    unused_names = f"{_names(layout, 'taken')} EXCEPT {_names(layout, 'kept')}"
    return f"""
WITH locked AS (
    SELECT id, {table} AS records FROM {BATCHES} WHERE source = '{table}' AND {batches}
    ORDER BY id FOR UPDATE
), tested AS (
    SELECT b.id AS batch, r AS record, {records} AS is_taken FROM locked b, unnest(b.records) r
), taken AS (SELECT * FROM tested WHERE is_taken
), kept AS (SELECT * FROM tested WHERE NOT is_taken
), shrunk AS (
    UPDATE {BATCHES} b SET ({table}, size, oldest_at) = (
        SELECT array_agg(record), count(*), min((record).{layout.ended})
        FROM kept WHERE batch = b.id)
    WHERE id = ANY(ARRAY(SELECT batch FROM taken INTERSECT SELECT batch FROM kept))
), emptied AS (
    DELETE FROM {BATCHES}
    WHERE id = ANY(ARRAY(SELECT batch FROM taken EXCEPT SELECT batch FROM kept))
), unindexed AS ({delete_names(table, unused_names)}){restored if to_rows else ""}
SELECT count(*) FROM taken"""  # noqa: S608


def remove_named(
    layout: RecordFormat, names: Collection[str], *, to_rows: bool = False
) -> Statement:
    """Take the records `names` out of their batches.

    A writer first saves or locks its rows in the same transaction, so that none is packed later.
    """
    records = f"r.{layout.names[0]} = ANY(%s::text[])"
    sql = remove_sql(layout, batches=layout.has_names(), records=records, to_rows=to_rows)
    return Statement(sql, (list(names), list(names)))


def supersede(layout: RecordFormat, names: Collection[str]) -> list[Statement]:
    """Delete any packed versions of the records that this transaction has just saved as rows."""
    return [remove_named(layout, names)] if names else []


def remove_expired(layout: RecordFormat, days: float, *, to_rows: bool = False) -> Statement:
    """Take some of the records that ended more than `days` ago out of their batches."""
    expired = "< now() - %s * interval '1 day'"
    batches = f"""id = ANY(ARRAY(
        SELECT id FROM {BATCHES} WHERE source = '{layout.table}' AND oldest_at {expired}
        ORDER BY oldest_at LIMIT {PRUNED_BATCHES_MAX}))"""  # noqa: S608
    records = f"r.{layout.ended} {expired}"
    sql = remove_sql(layout, batches=batches, records=records, to_rows=to_rows)
    return Statement(sql, (days, days))


def clear(layout: RecordFormat) -> list[Statement]:
    """Delete all records. The rows go first, so that none is packed in between."""
    batches = f"""
WITH gone AS (DELETE FROM {BATCHES} WHERE source = '{layout.table}' RETURNING id)
DELETE FROM {NAMES} WHERE batch IN (SELECT id FROM gone)"""  # noqa: S608
    return [Statement(f"DELETE FROM {layout.table}"), Statement(batches)]  # noqa: S608


def _names(layout: RecordFormat, records: str) -> str:
    names = ", ".join(f"(record).{column}" for column in layout.names)
    return f"SELECT unnest(ARRAY[{names}]), batch FROM {records}"  # noqa: S608
