"""Deletes old lock history in small batches. Any number of pruners may run at once.

A lock that has been unused for the retention period loses its whole history. For other locks, the
events older than that period are replaced by one snapshot event (`lock.resynced`). A history
therefore always starts from a known state, and the `LockRecord` rows can still be rebuilt from it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import groupby
from typing import Any

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.locks.observe.auditor import AUDIT
from coordination.locks.observe.projection import RESYNCED, fold
from coordination.locks.observe.record_state import snapshot_data
from coordination.observing.event_log import EVENT_COLUMNS, event_from_row

RESOURCES_MAX = 100
EVENTS_MAX = 200
"""The maximum number of events of one resource in one batch."""
GRANTS_MAX = 5_000
GRANTS_RETAINED = 1_000

# Events that the auditor has not checked yet are never deleted.
UNUSED = """
SELECT key FROM concord_lock_record r
WHERE changed_at < now() - %s * interval '1 day' AND holding = 0 AND waiting = 0
    AND disputed = '' AND feed_seq <= (SELECT seq FROM concord_cursor WHERE name = %s)
    AND NOT EXISTS (SELECT FROM concord_event e WHERE e.object = 'lock' AND e.name = r.key
        AND (e.version > r.version OR e.at >= now() - %s * interval '1 day'))
ORDER BY changed_at LIMIT %s FOR UPDATE SKIP LOCKED
"""
DELETE_RESOURCES = (
    "DELETE FROM concord_event WHERE object = 'lock' AND name = ANY(%s::text[])",
    "DELETE FROM concord_lock_grant WHERE key = ANY(%s::text[])",
    "DELETE FROM concord_lock_watch WHERE key = ANY(%s::text[])",
    "DELETE FROM concord_lock_record WHERE key = ANY(%s::text[])",
)
NEXT = """
SELECT key FROM concord_lock_record WHERE key > %s ORDER BY key LIMIT %s FOR UPDATE SKIP LOCKED
"""
# Read only the oldest events of each resource, so that recent ones are not scanned repeatedly.
OLD = f"""
SELECT e.id, {EVENT_COLUMNS}
FROM unnest(%s::text[]) AS k(key) CROSS JOIN LATERAL (
    SELECT * FROM concord_event WHERE object = 'lock' AND name = k.key ORDER BY version LIMIT %s
) e
WHERE e.at < now() - %s * interval '1 day'
    AND e.seq <= (SELECT seq FROM concord_cursor WHERE name = %s)
ORDER BY e.name, e.version
"""  # noqa: S608
REPLACE = """
UPDATE concord_event e SET kind = x.kind, data = x.data
FROM jsonb_to_recordset(%s::jsonb) AS x(id bigint, kind text, data jsonb) WHERE e.id = x.id
"""
DELETE = "DELETE FROM concord_event WHERE id = ANY(%s::bigint[])"
GRANTS = """
DELETE FROM concord_lock_grant WHERE id IN (
    SELECT g.id FROM unnest(%s::text[]) AS k(key) CROSS JOIN LATERAL (
        SELECT id, granted_at, ended_at, row_number() OVER (ORDER BY granted_at DESC) AS place
        FROM concord_lock_grant WHERE key = k.key
    ) g
    WHERE g.ended_at IS NOT NULL AND (
        g.place > %s OR g.ended_at < now() - %s * interval '1 day')
    LIMIT %s)
"""


class LockPruner:
    """Prunes the lock history in the database alias `using`, cycling through all resources."""

    def __init__(self, using: str) -> None:
        """Use COORDINATION["HISTORY"] as the retention period."""
        self._using, self._days = using, conf.current().history_days
        self._after = ""

    def step(self) -> int:
        """Delete one batch of old lock history, and return how many locks were examined or deleted.

        Returns 0 when a pass over all locks is complete.
        """
        with read_committed(self._using):
            deleted_count = self._delete_unused()
        with read_committed(self._using):
            keys = self._next()
            has_more = self._compact(keys)
        if not has_more:
            self._after = keys[-1] if keys else ""
        return len(keys) + deleted_count

    def _delete_unused(self) -> int:
        keys = [row[0] for row in self._run(UNUSED, self._days, AUDIT, self._days, RESOURCES_MAX)]
        if keys:
            database.run(self._using, *(Statement(sql, (keys,)) for sql in DELETE_RESOURCES))
        return len(keys)

    def _next(self) -> list[str]:
        return [row[0] for row in self._run(NEXT, self._after, RESOURCES_MAX)]

    def _compact(self, keys: Sequence[str]) -> bool:
        """Replace each lock's old events with one snapshot event, and delete its old grant rows.

        Return whether more old events may remain for these `keys`.
        """
        if not keys:
            return False
        rows = self._run(OLD, list(keys), EVENTS_MAX, self._days, AUDIT)
        replaced, deleted, more = [], list[int](), False
        events = ((row[0], event_from_row(row)) for row in rows)
        for _, group in groupby(events, key=lambda each: each[1].name):
            old = list(group)
            more = more or len(old) == EVENTS_MAX
            record = fold(event for _, event in old)
            assert record is not None
            if len(old) > 1 or old[0][1].kind != RESYNCED:
                deleted += [id_ for id_, _ in old[:-1]]
                replaced.append({"id": old[-1][0], "kind": RESYNCED, "data": snapshot_data(record)})
        statements = [Statement(GRANTS, (list(keys), GRANTS_RETAINED, self._days, GRANTS_MAX))]
        if deleted:
            statements.append(Statement(DELETE, (deleted,)))
        if replaced:
            statements.append(Statement(REPLACE, (json.dumps(replaced),)))
        database.run(self._using, *statements)
        return more

    def _run(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        return database.run(self._using, Statement(sql, values))[0].rows
