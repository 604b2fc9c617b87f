"""Deletes old lock history in small batches. Any number of pruners may run at once.

A lock that has been unused for the retention period loses its whole history. For other locks, the
events older than that period are replaced by one snapshot event (`lock.resynced`). A history
therefore always starts from a known state, and the `LockRecord` rows can still be rebuilt from it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from coordination import conf
from coordination.base.observer.polling_loop import JobSequence
from coordination.base.observer.storage import record_moves
from coordination.base.observer.storage.compaction import HistoryCompactor, pruned_cursor
from coordination.base.observer.storage.name_index import NAMES, name_hash
from coordination.base.observer.storage.record_format import BATCHES
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.kernel.events import StoreEvent
from coordination.locks.observe.auditor import AUDIT
from coordination.locks.observe.projection import OBJECT, RESYNCED, fold
from coordination.locks.observe.record_state import snapshot_data
from coordination.locks.observe.records import LockGrant, LockRecord

RESOURCES_MAX = 500
GRANTS_MAX = 5_000
GRANTS_RETAINED = 1_000

# All that is left of these locks' events is a snapshot.
UNUSED = """
SELECT key FROM concord_lock_record r
WHERE changed_at < now() - %s * interval '1 day' AND holding = 0 AND waiting = 0
    AND disputed = '' AND feed_seq <= (SELECT seq FROM concord_cursor WHERE name = %s)
    AND NOT EXISTS (SELECT FROM concord_event_row e
        WHERE e.object = 'lock' AND e.name = r.key AND e.version > r.version)
ORDER BY changed_at LIMIT %s FOR UPDATE SKIP LOCKED
"""
DELETE_RESOURCES = (
    """DELETE FROM concord_event_row
    WHERE object = 'lock' AND name = ANY(%s::text[]) AND seq IS NOT NULL""",
    "DELETE FROM concord_lock_grant WHERE key = ANY(%s::text[])",
    "DELETE FROM concord_lock_watch WHERE key = ANY(%s::text[])",
    "DELETE FROM concord_lock_record WHERE key = ANY(%s::text[])",
)
NEXT = "SELECT key FROM concord_lock_record WHERE key > %s ORDER BY key LIMIT %s"
GRANTS = """
WITH gone AS (DELETE FROM concord_lock_grant WHERE id = ANY(ARRAY(
    SELECT g.id FROM unnest(%s::text[]) AS k(key) CROSS JOIN LATERAL (
        SELECT id, granted_at, ended_at, row_number() OVER (ORDER BY granted_at DESC) AS place
        FROM concord_lock_grant WHERE key = k.key
    ) g
    WHERE g.ended_at IS NOT NULL AND (
        g.place > %s OR g.ended_at < now() - %s * interval '1 day')
    LIMIT %s)) RETURNING 1
) SELECT count(*) FROM gone
"""
# The batches in which a lock has grants although newer batches hold enough of them.
EXCESS_BATCHES = f"""
SELECT batch, array_agg(key) FROM unnest(%s::text[]) AS k(key), LATERAL (
    SELECT batch, sum(size) OVER (ORDER BY highest DESC, batch) - size AS newer
    FROM {NAMES} n, LATERAL (SELECT highest FROM {BATCHES} WHERE id = n.batch LIMIT 1) b
    WHERE hash = {name_hash(LockGrant.packing.table, "k.key")}) g
WHERE newer >= %s GROUP BY batch
"""  # noqa: S608
DELETE_PACKED_GRANTS = record_moves.remove_sql(
    LockGrant.packing, batches="id = %s", records="r.key = ANY(%s::text[])"
)


class LockPruner:
    """Compacts the stored lock events and deletes old lock history in the database `using`."""

    def __init__(self, using: str) -> None:
        """Set up the pruning of lock history, which is retained for COORDINATION["HISTORY"]."""
        self._using, self._days = using, conf.current().history_days
        self._after = ""
        history = HistoryCompactor(using, OBJECT, audit_cursor=AUDIT, summarize=_snapshots)
        self._jobs = JobSequence(
            history.prune,
            history.pack,
            self._delete_unused,
            self._delete_grants,
            self._delete_expired_grants,
        )

    def step(self) -> int:
        """Compact or delete one batch of lock history. Return 0 once a full pass is complete."""
        return self._jobs.step()

    def _delete_unused(self) -> int:
        unpack = record_moves.remove_expired(LockRecord.packing, self._days, to_rows=True)
        unpacked: int = self._run(unpack.sql, *unpack.params)[0][0]
        with read_committed(self._using):
            rows = self._run(UNUSED, self._days, pruned_cursor(OBJECT), RESOURCES_MAX)
            if keys := [row[0] for row in rows]:
                database.run(self._using, *(Statement(sql, (keys,)) for sql in DELETE_RESOURCES))
        return len(keys) + unpacked

    def _delete_expired_grants(self) -> int:
        delete = record_moves.remove_expired(LockGrant.packing, self._days)
        return int(self._run(delete.sql, *delete.params)[0][0])

    def _delete_grants(self) -> int:
        """Delete old `LockGrant` rows for the next batch of locks. Return the number of locks."""
        keys = [row[0] for row in self._run(NEXT, self._after, RESOURCES_MAX)]
        if not keys:
            self._after = ""
        elif self._run(GRANTS, keys, GRANTS_RETAINED, self._days, GRANTS_MAX)[0][0] < GRANTS_MAX:
            for batch, excess_keys in self._run(EXCESS_BATCHES, keys, GRANTS_RETAINED):
                self._run(DELETE_PACKED_GRANTS, batch, excess_keys)
            self._after = keys[-1]
        return len(keys)

    def _run(self, sql: str, *values: Any) -> list[tuple[Any, ...]]:
        return database.rows(self._using, sql, values)


def _snapshots(events: Sequence[StoreEvent]) -> list[StoreEvent]:
    """Summarize each lock's `events` as one snapshot event that holds the resulting state.

    The snapshot has the version and sequence number of the lock's last event.
    """
    by_name: dict[str, list[StoreEvent]] = {}
    for event in events:
        by_name.setdefault(event.name, []).append(event)
    return [
        replace(history[-1], kind=RESYNCED, data=snapshot_data(record))
        for history in by_name.values()
        if (record := fold(history)) is not None
    ]
