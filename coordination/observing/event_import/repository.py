"""The importer's SQL: read how far each store's event streams have been imported (their cursors),
and insert new events in the transaction that advances those cursors.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel import text_sanitizer
from coordination.observing.cursors import run_if_cursor_unchanged
from coordination.observing.event_import.streams import StreamCursor
from coordination.runtime import clock

READ_CURSORS = "SELECT name, seq, epoch FROM concord_cursor WHERE name = ANY(%s::text[])"
CREATE_CURSORS = """
INSERT INTO concord_cursor (name, seq, epoch) SELECT name, 0, %s FROM unnest(%s::text[]) AS x(name)
ON CONFLICT (name) DO NOTHING
"""
# Locks the cursors in name order, so that two importers cannot deadlock.
LOCK_CURSORS = (
    "SELECT name FROM concord_cursor WHERE name = ANY(%s::text[]) ORDER BY name FOR UPDATE"
)
# Divides by zero, and so aborts the whole import, unless every cursor is where it was read.
MOVE_CURSORS = """
WITH given AS (
    SELECT * FROM jsonb_to_recordset(%s::jsonb)
        AS x(name text, old bigint, was text, new bigint, epoch text)
), moved AS (
    UPDATE concord_cursor c SET seq = g.new, epoch = g.epoch, updated_at = clock_timestamp()
    FROM given g WHERE c.name = g.name AND c.seq = g.old AND c.epoch = g.was RETURNING 1
) SELECT 1 / (CASE WHEN (SELECT count(*) FROM moved) = (SELECT count(*) FROM given)
    THEN 1 ELSE 0 END)
"""
# Records when a store was last read, and how many of its events were left to import.
SAVE_PROGRESS = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, %s, '')
ON CONFLICT (name) DO UPDATE SET seq = excluded.seq, updated_at = clock_timestamp()
"""
PROGRESS_EVERY_S = 1.0
WAITING_MAX = 2_000
"""Importing pauses while this many events of one type wait for the observer.

This keeps one busy primitive from delaying the events of the others.
"""
COUNT_WAITING = """
SELECT count(*) FROM (
    SELECT FROM concord_event WHERE seq IS NULL AND object = %s LIMIT %s) AS x
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportRow:
    """An event as the importer inserts it into `concord_event`."""

    kind: str
    name: str
    at: datetime
    node: str
    actor: str
    data: Mapping[str, Any]
    position: int = 0
    """The event's position in the store's stream.

    The importer uses it to insert snapshots of an object's state at the right place among the
    events.
    """


def versioned_insert_sql(object_type: str, records_table: str) -> str:
    """Return SQL that inserts events, and gives each object's events consecutive version numbers.

    The numbers continue from the object's last event or its row in `records_table`. Two importers
    cannot assign the same number: all events of an object come from one stream shard, and an
    importer locks that shard's cursor row first.
    """
    return f"""
WITH given AS (
    SELECT * FROM jsonb_to_recordset(%s::jsonb)
        AS x(place int, kind text, name text, at timestamptz, node text, actor text, data jsonb)
), known AS (
    SELECT n.name, greatest(
        (SELECT max(e.version) FROM concord_event e
            WHERE e.object = '{object_type}' AND e.name = n.name),
        (SELECT r.version FROM {records_table} r WHERE r.key = n.name), 0) AS version
    FROM (SELECT DISTINCT name FROM given) n
)
INSERT INTO concord_event (kind, object, name, version, at, node, actor, data)
SELECT g.kind, '{object_type}', g.name,
    k.version + row_number() OVER (PARTITION BY g.name ORDER BY g.place), g.at, g.node, g.actor,
    g.data
FROM given g JOIN known k USING (name) ORDER BY g.place
"""  # noqa: S608 - both names are constants of the caller


def cursor_name(object_type: str, alias: str, shard: int | None = None) -> str:
    """Return the name of the `Cursor` row that records how far one shard's events are imported.

    Without `shard`, return the name of the row that records the whole store's import progress.
    """
    return f"{object_type}:{alias}" if shard is None else f"{object_type}:{alias}:{shard}"


class ImportRepository:
    """Stores import cursors and events in the database `using`.

    Raises the errors of `database.run`.
    """

    def __init__(self, using: str, *, kind: str, copy: str) -> None:
        """Create the repository. Sends no query.

        Args:
            using: the database that holds the cursors and events.
            kind: the object type of the events, which is also the prefix of the cursors' names.
            copy: the SQL that inserts the events. Its parameter is the result of `rows_json`.
        """
        self.using = using
        self._object_type, self._insert_sql = kind, copy
        self._progress_saved_at: dict[str, float] = {}

    def cursors(self, alias: str, shards: int) -> dict[int, StreamCursor]:
        """Return how far each event stream (shard) of the store `alias` has been imported.

        These positions are the import cursors. Those that do not exist yet are created.
        """
        names = {cursor_name(self._object_type, alias, shard): shard for shard in range(shards)}
        statement = Statement(READ_CURSORS, (list(names),))
        rows = database.run(self.using, statement)[0].rows
        if len(rows) < shards:
            database.run(
                self.using, Statement(CREATE_CURSORS, (StreamCursor().text(), list(names)))
            )
            return self.cursors(alias, shards)
        return {names[name]: StreamCursor.parse(seq, epoch) for name, seq, epoch in rows}

    def is_backlogged(self) -> bool:
        """Return whether `WAITING_MAX` or more imported events still await the observer.

        Only events of this repository's object type, such as locks or counters, are counted.
        """
        counts = database.run(
            self.using, Statement(COUNT_WAITING, (self._object_type, WAITING_MAX))
        )[0].rows
        return bool(counts[0][0] >= WAITING_MAX)

    def commit(
        self,
        alias: str,
        moves: Mapping[int, tuple[StreamCursor, StreamCursor]],
        rows: Sequence[ImportRow],
    ) -> None:
        """Insert a batch of a store's events and advance its import cursors, in one transaction.

        `moves` maps each shard to its old and new cursor. Raises CursorMoved if another importer
        has already moved one of the cursors.
        """
        updates = [
            {
                "name": cursor_name(self._object_type, alias, shard),
                "old": old.position,
                "was": old.text(),
                "new": new.position,
                "epoch": new.text(),
            }
            for shard, (old, new) in moves.items()
        ]
        copy = [Statement(self._insert_sql, (rows_json(rows),))] if rows else []
        run_if_cursor_unchanged(
            self.using,
            Statement(LOCK_CURSORS, ([each["name"] for each in updates],)),
            Statement(MOVE_CURSORS, (json.dumps(updates),)),
            *copy,
        )

    def record_progress(self, alias: str, *, left: int) -> None:
        """Record that the importer has just read store `alias`, and `left` or more events remain.

        Auditors use this to see whether the import is running. It is written at most once a second.
        """
        now = clock.monotonic()
        if now - self._progress_saved_at.get(alias, 0.0) < PROGRESS_EVERY_S:
            return
        self._progress_saved_at[alias] = now
        database.run(
            self.using, Statement(SAVE_PROGRESS, (cursor_name(self._object_type, alias), left))
        )


def rows_json(rows: Sequence[ImportRow]) -> str:
    """Serialise the rows as the JSON recordset that the INSERT statement takes."""
    values = [_values(index, row) for index, row in enumerate(rows)]
    text = json.dumps(values)
    # One value that PostgreSQL cannot store must not block all later events.
    if "\\u0000" in text or "\\ud" in text or "NaN" in text or "Infinity" in text:
        text = json.dumps(_storable(values))
    return text


def _values(index: int, row: ImportRow) -> dict[str, Any]:
    return {
        "place": index,
        "kind": row.kind,
        "name": row.name,
        "at": row.at.isoformat(),
        "node": row.node,
        "actor": row.actor,
        "data": row.data,
    }


def _storable(value: Any) -> Any:
    """Return `value` with everything that PostgreSQL's JSON cannot store replaced by text.

    That means NUL characters, lone surrogates, NaN and infinities, at any depth.
    """
    if isinstance(value, str):
        return text_sanitizer.storable(value)
    if isinstance(value, Mapping):
        return {_storable(key): _storable(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_storable(each) for each in value]
    if isinstance(value, float) and value - value != 0:
        return str(value)
    return value
