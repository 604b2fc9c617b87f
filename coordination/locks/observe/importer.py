"""Copies lock events from the stores' own event streams into the event log.

A store's stream may be split into shards. If a shard has lost events, the importer reads the
current holders and waiters of each lock in that shard and saves them as a `lock.resynced` event.
That event is inserted at the stream position at which the state was read.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.event_import.importer import EventImporter
from coordination.base.observer.event_import.resync import SnapshotResync
from coordination.base.observer.event_import.streams import ImportedEvent, ShardBatch
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db import database
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.locks.core.events import SESSION_BOUND, LockEvent
from coordination.locks.core.types import Claimant, Resource, ResourceKind
from coordination.locks.observe.projection import OBJECT, RESYNCED, key_of
from coordination.locks.observe.record_state import RecordedHolder, RecordedWaiter
from coordination.locks.stores.event_source import LockEventSource, LockSnapshot

RECORDS_IN_USE = """
SELECT kind, name FROM concord_lock_record
WHERE store = %s AND (holding > 0 OR waiting > 0 OR gap)
"""


class LockResync(SnapshotResync[Resource, LockSnapshot]):
    """Repairs the observer's lock records after a store has lost events.

    It reads snapshots of the current holders and waiters from that store.
    """

    def __init__(self, using: str, source: LockEventSource) -> None:
        super().__init__(source.alias)
        self._using, self._source = using, source

    def shard_of(self, name: Resource) -> int:
        """Return the number of the event stream (shard) that holds the resource's events."""
        return self._source.shard_of(name)

    def recorded_names(self) -> list[Resource]:
        """Return the locks whose `LockRecord` shows holders, waiters or missing events."""
        rows = database.rows(self._using, RECORDS_IN_USE, (self.alias,))
        return [Resource(ResourceKind(kind), name) for kind, name in rows]

    def live_names(self) -> Iterable[Resource]:
        """Return the resources that have holders or waiters in the store."""
        return self._source.live()

    def take_snapshots(self, names: Sequence[Resource]) -> dict[Resource, LockSnapshot]:
        """Read the current state of the resources, omitting those that cannot be read."""
        return {each.info.resource: each for each in self._source.snapshots(names)}

    def snapshot_events(
        self, batch: ShardBatch[Any], snapshots: Mapping[Resource, LockSnapshot]
    ) -> tuple[Sequence[StoreEvent], Collection[Resource]]:
        """Convert snapshots of locks to `lock.resynced` events, which replace lost events.

        Only the snapshots whose stream position lies within `batch` are converted. Return the
        events and the resources that they cover.
        """
        in_batch = {
            resource: snapshot
            for resource, snapshot in snapshots.items()
            if batch.start.position <= snapshot.position <= batch.end.position
        }
        events = [_resynced(self.alias, each, batch.end.generation) for each in in_batch.values()]
        return events, in_batch.keys()


class LockImporter(EventImporter[LockEvent]):
    """Copies lock events into the database from stores that keep their own event stream."""

    object_type = OBJECT
    checker_table = "concord_lock_watch"
    before_commit_failpoint = "import.commit.before"
    after_commit_failpoint = "import.commit.after"

    def __init__(
        self, committer: EventCommitter, share: WorkShare, sources: Sequence[LockEventSource]
    ) -> None:
        using = committer.event_log.using
        self._resyncs = {source.alias: LockResync(using, source) for source in sources}
        super().__init__(committer, share, sources, self._resyncs)

    def convert(self, batch: ShardBatch[LockEvent]) -> list[StoreEvent]:
        """Convert a batch of lock events from one of a store's streams to `StoreEvent` objects."""
        return [_convert(batch.alias, each) for each in batch.events]

    def resync(self, alias: str, resources: Iterable[Resource]) -> None:
        """Schedule a fresh read of these locks from the store `alias`, to repair their `LockRecord`
        rows.

        Does nothing if this importer does not read that store's events.
        """
        if alias in self._resyncs:
            self._resyncs[alias].request(resources)


def _convert(alias: str, imported: ImportedEvent[LockEvent]) -> StoreEvent:
    event = imported.event
    data = {**event.data, "id": event.id, "token": event.token, "position": imported.position}
    if imported.generation:
        data["era"] = imported.generation
    details = data.get("said", data)
    actor = details.get("actor") if isinstance(details, dict) else None
    name = key_of(alias, event.resource.kind, event.resource.name)
    actor = actor if isinstance(actor, str) else ""
    return StoreEvent(event.what, OBJECT, name, 0, event.at_us, event.node, actor, data)


def _resynced(alias: str, snapshot: LockSnapshot, generation: int) -> StoreEvent:
    info = snapshot.info
    return StoreEvent(
        kind=RESYNCED,
        object=OBJECT,
        name=key_of(alias, info.resource.kind, info.resource.name),
        version=0,
        at_us=to_us(info.at),
        node="",
        data={
            "holders": [_holder(each).as_json() for each in info.holders],
            "waiters": [_waiter(each).as_json() for each in info.waiters],
            "position": snapshot.position,
            **({"era": generation} if generation else {}),
            **({SESSION_BOUND: True} if snapshot.is_session_bound else {}),
        },
    )


def _holder(claimant: Claimant) -> RecordedHolder:
    return RecordedHolder(
        id=claimant.id,
        mode=claimant.mode.value,
        limit=claimant.limit,
        state=claimant.state.value,
        owner=claimant.owner,
        context=claimant.context,
        node=claimant.node,
        metadata=dict(claimant.metadata),
        token=claimant.token or 0,
        since_us=to_us(claimant.since),
        until_us=to_us(claimant.until),
        revoked_us=None if claimant.revoked_at is None else to_us(claimant.revoked_at),
    )


def _waiter(claimant: Claimant) -> RecordedWaiter:
    return RecordedWaiter(
        id=claimant.id,
        mode=claimant.mode.value,
        limit=claimant.limit,
        owner=claimant.owner,
        context=claimant.context,
        node=claimant.node,
        metadata=dict(claimant.metadata),
        since_us=to_us(claimant.since),
    )
