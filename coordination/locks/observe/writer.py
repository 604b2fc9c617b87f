"""Loads and saves the `LockRecord` rows that the observer derives from lock events.

It also saves their history: grants, rejected releases and operators' actions.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from coordination import conf
from coordination.base.observer.projections import RecordKeys
from coordination.base.observer.storage import record_moves
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.locks.observe import projection
from coordination.locks.observe.history_rows import (
    REFUSED,
    deadlock_row,
    grant_rows,
    refusal_row,
)
from coordination.locks.observe.record_state import LockRecordState
from coordination.locks.observe.records import LockGrant, LockRecord

PRUNED_AT_ONCE = 5_000

_COLUMNS: Mapping[str, str] = {
    "key": "text",
    "store": "text",
    "kind": "text",
    "name": "text",
    "feed_seq": "bigint",
    "version": "int",
    "holders": "jsonb",
    "waiters": "jsonb",
    "holding": "int",
    "waiting": "int",
    "owner": "text",
    "token": "bigint",
    "until": "timestamptz",
    "waiting_since": "timestamptz",
    "timed_out_at": "timestamptz",
    "last_end": "text",
    "changed_at": "timestamptz",
    "hold_ms_p95": "int",
    "disputed": "text",
    "gap": "boolean",
    "era": "int",
    "held_ms": "jsonb",
    "former": "jsonb",
}
_JSON = tuple(column for column, type_ in _COLUMNS.items() if type_ == "jsonb")
_NOT_UPDATED = (
    "key",
    "disputed",
)  # The auditor sets `disputed`, so the observer must not overwrite it.


def _recordset(columns: Mapping[str, str]) -> str:
    listed = ", ".join(columns)
    declared = ", ".join(f"{column} {type_}" for column, type_ in columns.items())
    source = f"jsonb_to_recordset(%s::jsonb) AS x({declared})"
    return f"({listed}) SELECT {listed} FROM {source}"  # noqa: S608


LOAD = LockRecord.packing.select_named(list(_COLUMNS))
SAVE = (
    f"INSERT INTO concord_lock_record {_recordset(_COLUMNS)} ON CONFLICT (key) DO UPDATE SET "
    + ", ".join(
        f"{column} = excluded.{column}" for column in _COLUMNS if column not in _NOT_UPDATED
    )
)

_GRANT: Mapping[str, str] = {
    "key": "text",
    "request": "text",
    "token": "bigint",
    "mode": "text",
    "owner": "text",
    "context": "text",
    "asked_at": "timestamptz",
    "granted_at": "timestamptz",
    "until": "timestamptz",
    "renewals": "int",
    "ended_at": "timestamptz",
    "ended": "text",
    "actor": "text",
    "reason": "text",
    "omitted": "int",
}
SAVE_GRANTS = (
    f"INSERT INTO concord_lock_grant {_recordset(_GRANT)}"
    " ON CONFLICT (key, token) DO UPDATE SET "
    + ", ".join(f"{column} = excluded.{column}" for column in _GRANT if column != "key")
)
SAVE_REFUSALS = "INSERT INTO concord_lock_refusal " + _recordset(
    {
        "key": "text",
        "at": "timestamptz",
        "what": "text",
        "token": "bigint",
        "newer": "bigint",
        "owner": "text",
    }
)
SAVE_DEADLOCKS = "INSERT INTO concord_lock_deadlock " + _recordset(
    {"at": "timestamptz", "cycle": "jsonb", "victim": "text", "rule": "text"}
)

CLEAR = (
    *record_moves.clear(LockRecord.packing),
    *record_moves.clear(LockGrant.packing),
    Statement("DELETE FROM concord_lock_refusal WHERE what = 'release'"),
    Statement("DELETE FROM concord_lock_deadlock"),
)
# Use ARRAY(), because PostgreSQL may rerun an IN subquery for each row of the table.
_PRUNE = """
DELETE FROM {table} WHERE id = ANY(ARRAY(SELECT id FROM {table}
    WHERE at < now() - %s * interval '1 day' ORDER BY at LIMIT %s))
"""


class LockProjection:
    """Turns events of locks, semaphores, elections and barriers into `LockRecord` and history rows.

    The observer calls it through the `Projection` protocol.
    """

    object = projection.OBJECT

    def load(self, using: str, names: Sequence[str]) -> Mapping[str, LockRecordState]:
        """Load the existing `LockRecord` rows whose keys are in `names`, and return them by key."""
        rows = database.rows(using, LOAD, (list(names), list(names)))
        return {record.key: record for record in map(_record, rows)}

    def version(self, record: LockRecordState) -> int:
        """Return the version of the last event applied to the record."""
        return record.version

    def batch(self, records: dict[str, LockRecordState]) -> LockBatch:
        """Start a batch of lock events, which updates `records` in place."""
        return LockBatch(records)

    def clear(self) -> list[Statement]:
        """Return the statements that delete everything the observer wrote about locks."""
        return list(CLEAR)

    def prune(self) -> list[Statement]:
        """Return SQL statements that delete a batch of old `LockRefusal` and `LockDeadlock` rows.

        The `pruner` module deletes the rest of the lock history.
        """
        days = conf.current().history_days
        return [
            Statement(_PRUNE.format(table=table), (days, PRUNED_AT_ONCE))
            for table in ("concord_lock_refusal", "concord_lock_deadlock")
        ]


class LockBatch:
    """Applies one batch of lock events. Implements `ProjectionBatch`."""

    def __init__(self, records: dict[str, LockRecordState]) -> None:
        self._records = records
        self._loaded = set(records)
        self._changed: set[str] = set()
        self._grants: projection.GrantChanges = {}
        self._refusals: list[dict[str, Any]] = []
        self._deadlocks: list[dict[str, Any]] = []

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Update the locks' records with `events`, and collect their history rows."""
        for event in events:
            record = self._records.get(event.name)
            if record is None:
                record = self._records[event.name] = projection.new_record(event)
            self._changed.add(event.name)
            if event.kind == REFUSED or "deadlock" in event.data:
                self._add_history_rows(record, event)
            projection.apply(record, event, self._grants)

    def _add_history_rows(self, record: LockRecordState, event: StoreEvent) -> None:
        for rows, row in (
            (self._refusals, refusal_row(record, event)),
            (self._deadlocks, deadlock_row(record, event)),
        ):
            if row is not None:
                rows.append(row)

    def row(self, event: StoreEvent) -> dict[str, Any] | None:
        """Return the record of the event's lock as JSON values for the dashboard's change feed."""
        record = self._records.get(event.name)
        return None if record is None else record.as_feed_row()

    def statements(self) -> list[Statement]:
        """Return the SQL statements that save the changed records and the history rows."""
        tables = (
            # Write in key order, so that two writers cannot deadlock.
            (SAVE, [self._records[key].as_row() for key in sorted(self._changed)]),
            (SAVE_GRANTS, grant_rows(self._grants)),
            (SAVE_REFUSALS, self._refusals),
            (SAVE_DEADLOCKS, self._deadlocks),
        )
        return [
            *(Statement(sql, (json.dumps(rows),)) for sql, rows in tables if rows),
            *record_moves.supersede(LockRecord.packing, self._changed & self._loaded),
        ]

    def written(self) -> list[RecordKeys]:
        """Return the keys of the changed records."""
        keys = sorted(self._changed)
        return [RecordKeys("concord_lock_record", "key", keys)] if keys else []


def _record(row: Sequence[Any]) -> LockRecordState:
    values = dict(zip(_COLUMNS, row, strict=True))
    for column in _JSON:
        values[column] = database.load_json(values[column])
    return LockRecordState.from_row(values)
