"""Deletes old counter events in small batches. Several pruners can safely run at once.

An event is deleted only once it is imported, audited and older than the retention period. The last
event of each counter shard is kept, because the counter's dashboard record can be rebuilt from it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.counters.observe.auditor import AUDIT
from coordination.counters.observe.projection import OBJECT
from coordination.counters.stores.event_source import CounterEventSource
from coordination.counters.stores.sqlite.events import SHARD, SqliteCounterEvents
from coordination.exceptions import CoordinationError
from coordination.observing.event_import.repository import cursor_name

ROWS_MAX = 100
EVENTS_MAX = 500
"""The maximum number of events that one pruning batch deletes for each counter shard."""

NEXT = """
SELECT key FROM concord_counter_record WHERE key > %s ORDER BY key LIMIT %s FOR UPDATE SKIP LOCKED
"""
# Reads only the oldest events of each shard, so that recent ones are not scanned repeatedly.
DELETE = """
WITH old AS (
    SELECT e.id FROM concord_counter_record r CROSS JOIN LATERAL (
        SELECT id, seq, version, at FROM concord_event
        WHERE object = 'counter' AND name = r.key ORDER BY version LIMIT %s
    ) e
    WHERE r.key = ANY(%s::text[]) AND e.version < r.version
        AND e.at < now() - %s * interval '1 day'
        AND e.seq <= (SELECT seq FROM concord_cursor WHERE name = %s)
), gone AS (
    DELETE FROM concord_event e USING old WHERE e.id = old.id RETURNING 1
) SELECT count(*) FROM gone
"""
IMPORTED = """
SELECT seq, (extract(epoch FROM clock_timestamp() - %s * interval '1 day') * 1000000)::bigint
FROM concord_cursor WHERE name = %s
"""


class CounterPruner:
    """Deletes old counter events from the database `using`.

    It also deletes them from the files of SQLite stores, once the observer has imported them.
    """

    def __init__(self, using: str, sources: Sequence[CounterEventSource]) -> None:
        """Set up a pruner for the events that are older than COORDINATION["HISTORY"]."""
        self._using, self._days = using, conf.current().history_days
        self._files = [each for each in sources if isinstance(each, SqliteCounterEvents)]
        self._after = ""

    def step(self) -> int:
        """Delete the old events of the next batch of counters.

        Return the number of items examined, which is 0 once a pass over all counters is complete.
        """
        with read_committed(self._using):
            keys = [row[0] for row in self._run(NEXT, self._after, ROWS_MAX)]
            deleted = self._run(DELETE, EVENTS_MAX, keys, self._days, AUDIT)[0][0] if keys else 0
        if not deleted:
            self._after = keys[-1] if keys else ""
        return len(keys) + sum(map(self._prune_file, self._files))

    def _prune_file(self, source: SqliteCounterEvents) -> int:
        rows = self._run(IMPORTED, self._days, cursor_name(OBJECT, source.alias, SHARD))
        if not rows:
            return 0
        position, before_us = rows[0]
        try:
            return source.forget(before=position, older_us=before_us, limit=EVENTS_MAX)
        except CoordinationError:
            return 0  # The file is locked by a writer. The next round retries.

    def _run(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        return database.run(self._using, Statement(sql, values))[0].rows
