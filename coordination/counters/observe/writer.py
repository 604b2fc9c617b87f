"""Loads and saves the dashboard's counter records (`CounterRecord`) for the observer process.

Saving also updates the totals of sharded counters, and logs operators' manual changes.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from coordination.base.observer.projections import RecordKeys
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.query_plans import with_index_lookups
from coordination.counters.observe import projection
from coordination.counters.observe.projection import CounterRecordState
from coordination.kernel.events import StoreEvent

_COLUMNS: Mapping[str, str] = {
    "key": "text",
    "counter": "text",
    "store": "text",
    "name": "text",
    "shard": "int",
    "feed_seq": "bigint",
    "version": "bigint",
    "edition": "bigint",
    "writes": "bigint",
    "value": "bigint",
    "changes": "bigint",
    "changed_at": "timestamptz",
    "last": "jsonb",
    "rates": "jsonb",
    "rows": "int",
    "initial": "bigint",
    "minimum": "bigint",
    "maximum": "bigint",
    "shards": "int",
    "disputed": "text",
    "gap": "boolean",
    "era": "int",
    "cell": "jsonb",
}
_LISTED = ", ".join(f'"{column}"' for column in _COLUMNS)
_DECLARED = ", ".join(f'"{column}" {type_}' for column, type_ in _COLUMNS.items())
_NOT_UPDATED = (
    "key",
    "disputed",
)  # The auditor sets `disputed`, so the observer must not overwrite it.
_LOADED = (
    "key",
    "feed_seq",
    "version",
    "writes",
    "initial",
    "minimum",
    "maximum",
    "shards",
    "disputed",
    "era",
    "cell",
)

LOAD = f"""
SELECT {", ".join(_LOADED)} FROM concord_counter_record WHERE key = ANY(%s::text[])
"""  # noqa: S608
SAVE = f"""
INSERT INTO concord_counter_record ({_LISTED})
SELECT {_LISTED} FROM jsonb_to_recordset(%s::jsonb) AS x({_DECLARED})
ON CONFLICT (key) DO UPDATE SET
""" + ", ".join(  # noqa: S608
    f'"{column}" = excluded."{column}"' for column in _COLUMNS if column not in _NOT_UPDATED
)
# The first shard's row represents the whole counter, so create it even if it was never written.
ENSURE_FIRST_SHARD = f"""
INSERT INTO concord_counter_record ({_LISTED})
SELECT DISTINCT ON (r.counter) r.counter, r.counter, r.store, r.name, 0, r.feed_seq, 0, 0, 0,
    r.initial, 0, r.changed_at, NULL::jsonb, '[]'::jsonb, 1, r.initial, r.minimum, r.maximum,
    r.shards, '', false, 0, jsonb_build_object('value', r.initial, 'changes', 0,
        'gap', false, 'changed_at', r.changed_at, 'last', NULL, 'rates', '[]'::jsonb)
FROM concord_counter_record r WHERE r.counter = ANY(%s::text[]) AND r.shard > 0
ON CONFLICT (key) DO NOTHING
"""  # noqa: S608
SUM_SHARDS = """
UPDATE concord_counter_record r
SET (value, edition, changes, changed_at, feed_seq, rows, gap, last) = (
    SELECT sum(coalesce((cell->>'value')::bigint, CASE shard WHEN 0 THEN initial END, 0)),
        sum(version), sum((cell->>'changes')::bigint), max((cell->>'changed_at')::timestamptz),
        max(feed_seq), count(*), bool_or((cell->>'gap')::boolean),
        (array_agg(cell->'last' ORDER BY (cell->>'changed_at')::timestamptz DESC)
            FILTER (WHERE cell->>'last' IS NOT NULL))[1]
    FROM concord_counter_record WHERE counter = r.key
), rates = (
    SELECT coalesce(jsonb_agg(jsonb_build_array(at, changes) ORDER BY at), '[]') FROM (
        SELECT (each->>0)::bigint AS at, sum((each->>1)::bigint) AS changes
        FROM concord_counter_record, jsonb_array_elements(cell->'rates') AS each
        WHERE counter = r.key GROUP BY 1) AS buckets
)
WHERE key = ANY(%s::text[])
    AND (SELECT count(*) FROM concord_counter_record WHERE counter = r.key) > 1
"""
CLEAR = (Statement("DELETE FROM concord_counter_record"),)


class CounterProjection:
    """Loads, updates and saves the read models of counters (`CounterRecord`) for the observer.

    Implements `Projection`.
    """

    object = projection.OBJECT

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, CounterRecordState]:
        """Load the dashboard's `CounterRecord` rows that have the keys `names`, indexed by key."""
        rows = database.rows(using, LOAD, (list(names),))
        return {record.key: record for record in map(_record, rows)}

    def version(self, record: CounterRecordState) -> int:
        """Return the version of the last event that was applied to the record."""
        return record.version

    def batch(self, records: dict[str, CounterRecordState]) -> CounterBatch:
        """Start a batch of counter events, which updates `records` in place."""
        return CounterBatch(records)

    def clear(self) -> list[Statement]:
        """Return the SQL that deletes all rows derived from counter events, before a rebuild."""
        return list(CLEAR)

    def prune(self) -> list[Statement]:
        """Return no cleanup SQL, because `CounterPruner` deletes old counter events separately."""
        return []


class CounterBatch:
    """Applies one batch of counter events. Implements `ProjectionBatch`."""

    def __init__(self, records: dict[str, CounterRecordState]) -> None:
        self._records = records
        self._changed: set[str] = set()

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Update the counters' records with `events`."""
        for event in events:
            record = self._records.get(event.name)
            if record is None:
                record = self._records[event.name] = projection.new_record(event)
            self._changed.add(event.name)
            projection.apply(record, event)

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        """Return the record of the event's counter for the dashboard's feed, without internal
        columns.

        For a sharded counter this describes one shard. Only the database row has the sum of all
        shards.
        """
        record = self._records.get(event.name)
        if record is None:
            return None
        row = record.as_row()
        del row["cell"], row["era"]
        return row

    def statements(self) -> list[Statement]:
        """Return the SQL statements that save the changed records.

        The statements also update the sums of sharded counters, and add operators' manual changes
        to the audit log.
        """
        if not self._changed:
            return []
        # Write in key order, so that two writers cannot deadlock.
        changed = [self._records[key] for key in sorted(self._changed)]
        statements = [Statement(SAVE, (json.dumps([record.as_row() for record in changed]),))]
        sharded = sorted({record.counter for record in changed if record.shards > 1})
        if sharded:
            statements += [
                Statement(ENSURE_FIRST_SHARD, (sharded,)),
                *with_index_lookups(Statement(SUM_SHARDS, (sharded,))),
            ]
        return statements

    def written(self) -> list[RecordKeys]:
        """Return the keys that select the `CounterRecord` rows of the counters in this batch.

        Only changed counters are included. A counter's key selects the rows of all its shards.
        """
        keys = sorted({self._records[key].counter for key in self._changed})
        return [RecordKeys("concord_counter_record", "counter", keys)] if keys else []


def _record(row: Sequence[Any]) -> CounterRecordState:
    values = dict(zip(_LOADED, row, strict=True))
    values["cell"] = database.load_json(values["cell"])
    return CounterRecordState.from_row(values)
