"""Loads and saves the dashboard's counter records (`CounterRecord`) for the observer process.

Saving also updates the totals of sharded counters, and logs operators' manual changes.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.counters.observe import projection
from coordination.counters.observe.projection import CounterRecordState
from coordination.kernel.events import StoreEvent
from coordination.observing import interventions
from coordination.observing.interventions import intervention
from coordination.observing.projections import ProjectedEvent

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
    *("key", "feed_seq", "version", "writes", "initial", "minimum", "maximum", "shards"),
    *("disputed", "era", "cell"),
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
WITH cells AS (
    SELECT * FROM concord_counter_record WHERE counter = ANY(%s::text[])
), sums AS (
    SELECT counter, sum(coalesce((cell->>'value')::bigint, CASE shard WHEN 0 THEN initial END, 0))
            AS value,
        sum(version) AS edition, sum((cell->>'changes')::bigint) AS changes,
        max((cell->>'changed_at')::timestamptz) AS changed_at, max(feed_seq) AS feed_seq,
        count(*) AS rows, bool_or((cell->>'gap')::boolean) AS gap,
        (array_agg(cell->'last' ORDER BY (cell->>'changed_at')::timestamptz DESC)
            FILTER (WHERE cell->>'last' IS NOT NULL))[1] AS last
    FROM cells GROUP BY counter HAVING count(*) > 1
), buckets AS (
    SELECT counter, jsonb_agg(jsonb_build_array(at, changes) ORDER BY at) AS rates FROM (
        SELECT counter, (each->>0)::bigint AS at, sum((each->>1)::bigint) AS changes
        FROM cells, jsonb_array_elements(cell->'rates') AS each GROUP BY 1, 2) AS b
    GROUP BY counter
)
UPDATE concord_counter_record r SET value = s.value, edition = s.edition, changes = s.changes,
    changed_at = s.changed_at, feed_seq = s.feed_seq, rows = s.rows, gap = s.gap, last = s.last,
    rates = coalesce(b.rates, '[]')
FROM sums s LEFT JOIN buckets b USING (counter) WHERE r.key = s.counter
"""
CLEAR = (
    Statement("DELETE FROM concord_counter_record"),
    interventions.clear(projection.OBJECT),
)


class CounterProjection:
    """Loads, updates and saves the read models of counters (`CounterRecord`) for the observer.

    Implements `Projection`.
    """

    object = projection.OBJECT
    pruned = True

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, CounterRecordState]:
        """Load the dashboard's `CounterRecord` rows that have the keys `names`, indexed by key."""
        rows = database.run(using, Statement(LOAD, (list(names),)))[0].rows
        return {record.key: record for record in map(_record, rows)}

    def version(self, record: CounterRecordState) -> int:
        """Return the version of the last event that was applied to the record."""
        return record.version

    def apply(
        self, record: CounterRecordState | None, event: StoreEvent, seq: int
    ) -> CounterRecordState:
        """Return a counter's read model (`record`) with `event` applied to it.

        `seq` is the event's sequence number in the dashboard's feed.
        """
        return projection.apply(record, event, seq)

    def row(self, record: CounterRecordState) -> dict[str, Any]:
        """Return the record as a JSON object for the dashboard's feed, without internal columns.

        For a sharded counter this describes one shard. Only the database row has the sum of all
        shards.
        """
        row = record.as_row()
        del row["cell"], row["era"]
        return row

    def save(self, steps: Sequence[ProjectedEvent]) -> list[Statement]:
        """Return the SQL statements that save the counter read models that `steps` have updated.

        The statements also update the sums of sharded counters, and add operators' manual changes
        to the audit log.
        """
        if not steps:
            return []
        last: dict[str, CounterRecordState] = {step.event.name: step.after for step in steps}
        # Write in key order, so that two writers cannot deadlock.
        records = [last[key].as_row() for key in sorted(last)]
        statements = [Statement(SAVE, (json.dumps(records),))]
        sharded = sorted({each.counter for each in last.values() if each.shards > 1})
        if sharded:
            statements += [
                Statement(ENSURE_FIRST_SHARD, (sharded,)),
                Statement(SUM_SHARDS, (sharded,)),
            ]
        return statements + interventions.save(list(_interventions(steps)))

    def clear(self) -> list[Statement]:
        """Return the statements that delete everything that `save` writes."""
        return list(CLEAR)

    def prune(self) -> list[Statement]:
        """Return no cleanup SQL, because `CounterPruner` deletes old counter events separately."""
        return []


def _interventions(steps: Sequence[ProjectedEvent]) -> Iterator[dict[str, Any]]:
    logged: set[tuple[str, str]] = set()
    for step in steps:
        event, record = step.event, step.after
        # One manual action emits an event for every shard, but is logged once.
        action_key = record.counter, str(event.data.get("id", ""))
        if (
            not event.actor
            or action_key in logged
            or event.version <= getattr(step.before, "version", 0)
        ):
            continue
        logged.add(action_key)
        yield intervention(
            step,
            actor=event.actor,
            action="reset" if event.kind == "counter.reset" else "adjusted",
            name=record.counter,
            reason=str(event.data.get("reason", "")),
        )


def _record(row: Sequence[Any]) -> CounterRecordState:
    values = dict(zip(_LOADED, row, strict=True))
    values["cell"] = database.load_json(values["cell"])
    return CounterRecordState.from_row(values)
