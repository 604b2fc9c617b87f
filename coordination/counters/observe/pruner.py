"""Deletes old counter events in small batches. Several pruners can safely run at once.

An event is deleted only once it is imported, audited and older than the retention period. The last
old event of each counter shard is kept, because the counter's record can be rebuilt from it.
A deleted counter keeps nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination import conf
from coordination.base.observer.event_import.repository import cursor_name
from coordination.base.observer.polling_loop import JobSequence
from coordination.base.observer.storage.compaction import HistoryCompactor
from coordination.connections.django_db import database
from coordination.counters.observe.auditor import AUDIT
from coordination.counters.observe.deleted_counters import TombstonePruner, delete_imported_records
from coordination.counters.observe.projection import OBJECT
from coordination.counters.stores.backends import monitored_tombstones
from coordination.counters.stores.event_source import CounterEventSource
from coordination.counters.stores.sqlite.events import SHARD, SqliteCounterEvents
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent

EVENTS_MAX = 500
"""The maximum number of events that one step deletes from the file of a SQLite store."""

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
        history = HistoryCompactor(using, OBJECT, audit_cursor=AUDIT, summarize=self._snapshots)
        imported = {source.alias for source in sources}
        removals = [
            TombstonePruner(using, store, is_imported=store.alias in imported).step
            for store in monitored_tombstones()
        ]
        self._jobs = JobSequence(history.prune, history.pack, self._prune_files, *removals)

    def step(self) -> int:
        """Prune one batch of old counter events. Return 0 once the whole history is processed."""
        return self._jobs.step()

    def _snapshots(self, events: Sequence[StoreEvent]) -> list[StoreEvent]:
        last_events = {event.name: event for event in events}.values()
        deleted = delete_imported_records(self._using, last_events)
        return [event for event in last_events if event.name not in deleted]

    def _prune_files(self) -> int:
        return sum(map(self._prune_file, self._files))

    def _prune_file(self, source: SqliteCounterEvents) -> int:
        rows = database.rows(
            self._using, IMPORTED, (self._days, cursor_name(OBJECT, source.alias, SHARD))
        )
        if not rows:
            return 0
        position, before_us = rows[0]
        try:
            return source.forget(before=position, older_us=before_us, limit=EVENTS_MAX)
        except CoordinationError:
            return 0  # The file is locked by a writer. The next round retries.
