"""The importer's SQL: read how far each store's event streams have been imported (their cursors),
reserve ids for new events, and report the import's progress.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence

from coordination.base.observer.cursors import CursorMove, move_cursors
from coordination.base.observer.event_import.streams import StreamCursor
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.runtime import clock

UNIMPORTED_MAX = 2_000
"""If more events than this still have to be imported from the stores, the import is lagging.

The verdict is then CHECKING.
"""
PROGRESS_EVERY_S = 1.0

READ_CURSORS = "SELECT name, seq, epoch FROM concord_cursor WHERE name = ANY(%s::text[])"
RESERVE_IDS = """
SELECT json_agg(nextval((SELECT pg_get_serial_sequence('concord_event_row', 'id')::regclass)))::text
FROM generate_series(1, %s::int) WHERE NOT EXISTS (
    SELECT FROM concord_event_row WHERE seq IS NULL AND starts_with(object || ' ' || name, %s))
"""
# Records when each shard was last read, and how many of its events were left to import.
SAVE_SHARD_PROGRESS = """
INSERT INTO concord_cursor (name, seq, epoch)
SELECT key, value::bigint, '' FROM json_each_text(%s::json) ORDER BY key
ON CONFLICT (name) DO UPDATE SET seq = excluded.seq, updated_at = clock_timestamp()
"""
# A store counts as read when its least recently read shard was, whichever observer has that shard.
SAVE_STORE_PROGRESS = """
INSERT INTO concord_cursor (name, seq, epoch, updated_at)
SELECT %s, sum(seq), '', min(updated_at) FROM concord_cursor WHERE name = ANY(%s::text[])
HAVING count(*) = %s
ON CONFLICT (name) DO UPDATE SET seq = excluded.seq, updated_at = excluded.updated_at
"""


def cursor_name(object_type: str, alias: str, shard: int | None = None) -> str:
    """Return the name of the `Cursor` row that records how far one shard's events are imported.

    Without `shard`, return the name of the row that records the whole store's import progress.
    """
    return f"{object_type}:{alias}" if shard is None else f"{object_type}:{alias}:{shard}"


class ImportRepository:
    """Saves, in the database `using`, how far one store's events of one type have been imported.

    Methods raise the errors of `database.run`.
    """

    def __init__(self, using: str, object_type: str, alias: str, *, shards: int) -> None:
        self._using, self._object_type, self._alias = using, object_type, alias
        self._names = [cursor_name(object_type, alias, shard) for shard in range(shards)]
        self._progress_names = [f"progress:{name}" for name in self._names]
        self._progress_due_at = 0.0
        self.saved_progress: Mapping[int, int] = {}

    def cursors(self, shards: Sequence[int]) -> dict[int, StreamCursor]:
        """Return how far each of these event streams has been imported."""
        params = ([self._names[shard] for shard in shards],)
        rows = database.rows(self._using, READ_CURSORS, params)
        saved = {name: StreamCursor.parse(seq, epoch) for name, seq, epoch in rows}
        return {shard: saved.get(self._names[shard]) or StreamCursor() for shard in shards}

    def claim(self, moves: Mapping[int, tuple[StreamCursor, StreamCursor]]) -> Statement:
        """Return SQL that advances each shard's import cursor, given as an (old, new) pair.

        The statement fails if another importer has moved one of the cursors since it was read.
        """
        return move_cursors(
            [
                CursorMove(self._names[shard], old.position, old.text(), new.position, new.text())
                for shard, (old, new) in moves.items()
            ]
        )

    def reserve_ids(self, count: int) -> list[int]:
        """Return `count` new event ids, or an empty list if the import has to wait.

        The import has to wait while the observer has unprocessed events that an earlier Concord
        release imported from this store, because those must come first.
        """
        params = (count, f"{self._object_type} {self._alias} ")
        ids: list[int] = json.loads(database.value(self._using, RESERVE_IDS, params) or "[]")
        return ids

    def record_progress(self, remaining: Mapping[int, int]) -> None:
        """Record that these shards have just been read, and how many events each has left.

        Auditors use this to see whether the import is running. It is written at most once a second.
        """
        if clock.monotonic() < self._progress_due_at:
            return
        self._progress_due_at = clock.monotonic() + PROGRESS_EVERY_S
        names, store = self._progress_names, cursor_name(self._object_type, self._alias)
        by_name = {names[shard]: left for shard, left in remaining.items()}
        database.run(
            self._using,
            Statement(SAVE_SHARD_PROGRESS, (json.dumps(by_name),)),
            Statement(SAVE_STORE_PROGRESS, (store, names, len(names))),
        )
        self.saved_progress = remaining

    def progress_rows(self, shards: Iterable[int]) -> dict[str, Sequence[str]]:
        """Return the `Rest.progress` of an importer that reads these shards."""
        rows: dict[str, Sequence[str]] = {self._progress_names[shard]: () for shard in shards}
        others = [name for name in self._progress_names if name not in rows]
        return rows | {cursor_name(self._object_type, self._alias): others}
