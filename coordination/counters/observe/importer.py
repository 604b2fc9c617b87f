"""Imports counter events from Redis, SQLite and ZooKeeper into the event log.

If a store loses events before they are imported, the importer reads the counters' current values
and imports each as a `counter.resynced` event. A counter that has a newer event needs no such
snapshot, because every event describes the counter's whole state.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from coordination import conf
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.event_import.importer import EventImporter
from coordination.base.observer.event_import.resync import SnapshotResync
from coordination.base.observer.event_import.streams import ShardBatch
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.counters.core.events import counter_key
from coordination.counters.core.types import DELETED, CounterReading, TombstoneReading
from coordination.counters.observe.event_compaction import ChangeRun, compact
from coordination.counters.observe.merged_op_ids import MergedOpIds
from coordination.counters.observe.projection import OBJECT, RESYNCED
from coordination.counters.stores.event_source import (
    CounterChangeEvent,
    CounterEventSource,
    CounterShardKey,
)
from coordination.kernel.events import StoreEvent
from coordination.runtime import clock

REMEMBERED_MAX = 200_000
"""The maximum number of op ids that the importer keeps in memory for each store."""

RECORDED_NAMES = """
SELECT name, writes, last->>'kind' FROM concord_counter_record WHERE store = %s AND shard = 0
"""


class CounterImporter(EventImporter[CounterChangeEvent]):
    """Imports counter events, compacting consecutive changes of a counter into one event."""

    object_type = OBJECT
    checker_table = "concord_counter_watch"
    before_commit_failpoint = "counter-import.commit.before"
    after_commit_failpoint = "counter-import.commit.after"
    batch_size = 2_000

    def __init__(
        self, committer: EventCommitter, share: WorkShare, sources: Sequence[CounterEventSource]
    ) -> None:
        using = committer.event_log.using
        resyncs = {source.alias: CounterResync(using, source) for source in sources}
        super().__init__(committer, share, sources, resyncs)
        self._op_ids = {alias: MergedOpIds(capacity=REMEMBERED_MAX) for alias in resyncs}

    def step(self) -> int:
        """Import one batch of counter events from each store.

        The importer remembers op ids to detect duplicate changes. Before importing, it drops the op
        ids of any event stream that another observer process has taken over.
        """
        for store in self._stores:
            self._op_ids[store.source.alias].keep_only(self._share.shards(store.source.shards))
        return super().step()

    def convert(self, batch: ShardBatch[CounterChangeEvent]) -> list[StoreEvent]:
        """Return the events to store, with consecutive changes of a counter merged into one."""
        known = self._op_ids[batch.alias].known(batch.shard, batch.end.generation)
        return [_convert(batch.alias, run) for run in compact(batch.events, known=known)]

    def after_commit(
        self, batch: ShardBatch[CounterChangeEvent], events: Sequence[StoreEvent]
    ) -> None:
        """Remember the imported batch's op ids, to detect duplicates, and drop expired op ids.

        They are remembered only if the import merged several counter changes into one event. Such
        an event stores only its last op id, so the stored events cannot reveal a duplicate of the
        others.
        """
        op_ids = self._op_ids[batch.alias]
        if len(events) < len(batch.events):
            ttl_us = conf.current().op_id_ttl_ms * 1_000
            changes = (imported.event for imported in batch.events)
            expiries_us = {(each.name, each.id): each.at_us + ttl_us for each in changes}
            op_ids.add(batch.shard, batch.end.generation, expiries_us)
        read_until_us = batch.end.newest_us if batch.has_more else clock.time_ns() // 1_000
        op_ids.expire(batch.shard, now_us=read_until_us)


class CounterResync(SnapshotResync[str, CounterReading]):
    """Imports the current values of one store's counters after the store has lost events."""

    def __init__(self, using: str, source: CounterEventSource) -> None:
        super().__init__(source.alias)
        self._using, self._source = using, source
        self._deleted_versions: dict[str, int] = {}

    def shard_of(self, name: str) -> int:
        """Return the number of the store's event stream that holds this counter's events."""
        return self._source.shard_of(name)

    def recorded_names(self) -> list[str]:
        """Return the names of this store's counters that have a `CounterRecord` row."""
        result = database.run(self._using, Statement(RECORDED_NAMES, (self.alias,)))[0]
        self._deleted_versions = {
            name: writes for name, writes, kind in result.rows if kind == DELETED
        }
        return [row[0] for row in result.rows]

    def live_names(self) -> Iterable[str]:
        """Return the counters that exist in the store."""
        return self._source.live()

    def take_snapshots(self, names: Sequence[str]) -> dict[str, CounterReading]:
        """Read the current value and version of each named counter from the store.

        A counter that was never written gets version 0.
        """
        keys = [CounterShardKey(name) for name in names]
        stored = self._source.states(keys)
        return {key.name: stored.get(key, CounterReading(0, 0)) for key in keys}

    def snapshot_events(
        self, batch: ShardBatch[Any], snapshots: Mapping[str, CounterReading]
    ) -> tuple[Sequence[StoreEvent], Collection[str]]:
        """Return the events that restore the counters' recorded values after events were lost.

        The result is (snapshot events to import, names of the counters that are then up to date). A
        counter that has a new event in `batch` needs no snapshot, because every event carries the
        counter's whole state. Both collections are empty until the importer has read the store's
        event stream to its end.
        """
        if batch.has_more:
            return (), ()
        changed = {imported.event.name for imported in batch.events}
        events = [
            _resynced(batch, name, reading)
            for name, reading in snapshots.items()
            if name not in changed and not self._is_still_deleted(name, reading)
        ]
        return events, changed | snapshots.keys()

    def _is_still_deleted(self, name: str, reading: CounterReading) -> bool:
        """Return whether a snapshot would only keep a deleted counter for another HISTORY."""
        version = self._deleted_versions.get(name)
        return version is not None and reading.version in (0, version)


def _convert(alias: str, run: ChangeRun) -> StoreEvent:
    event = run.last
    data = {
        **event.note,
        "id": event.id,
        "before": run.before,
        "after": event.after,
        "v": event.version,
        "position": run.position,
    }
    if run.count > 1:
        data |= {"first": run.first, "count": run.count}
    if run.duplicate:
        data["doubled"] = True
    if run.generation:
        data["era"] = run.generation
    name, actor = counter_key(alias, event.name), str(event.note.get("actor", ""))
    return StoreEvent(event.kind, OBJECT, name, 0, event.at_us, event.node, actor, data)


def _resynced(batch: ShardBatch[Any], name: str, reading: CounterReading) -> StoreEvent:
    """Return a `counter.resynced` event with the counter's current value.

    The value is None for a counter that was never written, because only callers know its initial
    value.
    """
    return StoreEvent(
        kind=RESYNCED,
        object=OBJECT,
        name=counter_key(batch.alias, name),
        version=0,
        at_us=clock.time_ns() // 1_000,
        node="",
        data={
            "after": reading.value if reading.version else None,
            "v": reading.version,
            "position": batch.end.position,
            **({"deleted": True} if isinstance(reading, TombstoneReading) else {}),
            **({"era": batch.end.generation} if batch.end.generation else {}),
        },
    )
