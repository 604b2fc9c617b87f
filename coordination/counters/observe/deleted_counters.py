"""Removes the records and the tombstones of counters that were deleted more than HISTORY ago.

The records never outlive the tombstone, so the auditor does not miss the counter in its store.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence

from coordination import conf
from coordination.base.observer.event_import.repository import cursor_name
from coordination.base.observer.storage.compaction import pruned_cursor
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.django_db.query_plans import with_index_lookups
from coordination.counters.core.events import counter_key, is_deletion
from coordination.counters.observe.auditor import VERDICT
from coordination.counters.observe.projection import OBJECT
from coordination.counters.stores.tombstones import CounterTombstones, Tombstone
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent

logger = logging.getLogger(__name__)

CURSOR = "SELECT seq FROM concord_cursor WHERE name = %s"
RECORDED = "SELECT key FROM concord_counter_record WHERE key = ANY(%s::text[])"
LOCK_PRUNED_RECORDS = """
WITH locked AS (
    SELECT counter, writes, feed_seq, disputed FROM concord_counter_record
    WHERE counter = ANY(%s::text[]) FOR UPDATE SKIP LOCKED
)
SELECT counter, sum(writes)::bigint FROM locked
GROUP BY counter HAVING max(feed_seq) <= %s AND bool_and(disputed = '')
"""
# Violations are numbered by the watch, so an old one would hide that of a later counter.
DELETE_RECORDS = """
WITH records AS (
    DELETE FROM concord_counter_record WHERE counter = ANY(%s::text[]) RETURNING key
), watches AS (
    DELETE FROM concord_counter_watch WHERE key = ANY(ARRAY(TABLE records))
), violations AS (
    DELETE FROM concord_violation
    WHERE verdict = %s AND gid = ANY(ARRAY(TABLE records)) AND acknowledged_at IS NOT NULL
)
DELETE FROM concord_event_row
WHERE object = 'counter' AND name = ANY(ARRAY(TABLE records)) AND seq IS NOT NULL
"""


class TombstonePruner:
    """Removes the deleted counters of one store, with their records in the database `using`."""

    def __init__(self, using: str, store: CounterTombstones, *, is_imported: bool) -> None:
        self._using = using
        self._store = store
        self._remove = self._remove_imported if is_imported else self._remove_atomically
        self._history_ms = conf.current().history_ms
        self._pages: Iterator[Sequence[Tombstone]] | None = None

    def step(self) -> int:
        """Process a page of tombstones. Return 0 after the last page, or if the store fails."""
        pages = self._pages or self._store.expired(self._history_ms)
        alias = self._store.alias
        self._pages = None
        try:
            page = next(filter(None, pages), None)
            if page is None:
                return 0
            self._remove({counter_key(alias, tombstone.name): tombstone for tombstone in page})
        except CoordinationError as error:
            logger.warning("cannot remove the deleted counters of store %s: %s", alias, error)
            return 0
        self._pages = pages
        return len(page)

    def _remove_atomically(self, tombstones: Mapping[str, Tombstone]) -> None:
        """Use one transaction, because the auditor reports a shard that has lost its watch."""
        with read_committed(self._using):
            pruned = self._lock_pruned(tombstones)
            ready = [
                tombstone
                for key, tombstone in tombstones.items()
                if key in pruned or not tombstone.version
            ]
            removed = {counter_key(self._store.alias, name) for name in self._store.remove(ready)}
            _delete_records(self._using, removed & pruned)

    def _remove_imported(self, tombstones: Mapping[str, Tombstone]) -> None:
        with read_committed(self._using):
            _delete_records(self._using, self._lock_pruned(tombstones))
        recorded = {key for (key,) in database.rows(self._using, RECORDED, (list(tombstones),))}
        # The importer reads its last event again, and reports a loss if that event is gone.
        imported = self._cursor(cursor_name(OBJECT, self._store.alias, 0))
        ready = [
            tombstone
            for key, tombstone in tombstones.items()
            if (key not in recorded or not tombstone.version)
            and (not tombstone.position or tombstone.position < imported)
        ]
        if ready:
            self._store.remove(ready)

    def _lock_pruned(self, tombstones: Mapping[str, Tombstone]) -> set[str]:
        versions = {key: each.version for key, each in tombstones.items() if each.version}
        return _lock_records(self._using, versions, until=self._cursor(pruned_cursor(OBJECT)))

    def _cursor(self, name: str) -> int:
        rows = database.rows(self._using, CURSOR, (name,))
        return int(rows[0][0]) if rows else 0


def delete_imported_records(using: str, last_events: Collection[StoreEvent]) -> set[str]:
    """Delete the records that end with an imported deletion among events that are being pruned.

    Return their keys. The tombstone of such a counter may have gone before the import.
    """
    deletions = [event for event in last_events if is_deletion(event.data) and "v" in event.data]
    if not deletions:
        return set()
    versions = {event.name: event.data["v"] for event in deletions}
    keys = _lock_records(using, versions, until=max(event.seq for event in deletions))
    _delete_records(using, keys)
    return keys


def _lock_records(using: str, versions: Mapping[str, int], *, until: int) -> set[str]:
    """Lock and return the undisputed counters that are at `versions` since position `until`."""
    rows = database.rows(using, LOCK_PRUNED_RECORDS, (list(versions), until))
    return {key for key, writes in rows if writes == versions[key]}


def _delete_records(using: str, keys: Collection[str]) -> None:
    if keys:
        database.run(using, *with_index_lookups(Statement(DELETE_RECORDS, (list(keys), VERDICT))))
