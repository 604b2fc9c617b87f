"""Handles events that a store, such as Redis, lost before they were copied to the database.

The event importer either only records the loss, or repairs the monitoring tables (read models) from
snapshots of the store's current state.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from coordination.base.observer.event_import.streams import ShardBatch, StreamCursor
from coordination.kernel.events import StoreEvent

logger = logging.getLogger(__name__)

SNAPSHOTS_MAX = 200
"""The maximum number of objects whose current state is read from the store in one import batch, to
repair the read models.
"""


class GapHandler:
    """Decides what the importer does when events are missing from one store's stream.

    This base class continues without repairing anything. The loss stays visible, because later
    events carry a higher stream generation (a counter of losses).

    For each batch, the importer calls `read_records`, `read_store`, `handle` once per shard, and
    then `after_commit` or `reset`.
    """

    def has_work(self) -> bool:
        """Return whether a repair needs further batches."""
        return False

    def read_records(self, cursors: Mapping[int, StreamCursor]) -> None:
        """Let a subclass query the read model tables before each batch. Does nothing here.

        May raise the errors of `database.run`.
        """

    def read_store(self, *, is_behind: bool) -> None:
        """Let a subclass query the store before each batch. Does nothing here.

        `is_behind` is whether the import has a backlog. May raise StoreUnavailable or
        OutcomeUnknown.
        """

    def handle(self, batch: ShardBatch[Any]) -> tuple[StreamCursor, Sequence[StoreEvent]]:
        """Return `(cursor, rows)` for a batch of events from one shard of the store's event stream.

        `cursor` is the import position to save. `rows` are extra events that make up for lost ones;
        this base class returns none. It clears the cursor's `missing` flag, so that the import
        continues without repairing the loss.
        """
        return replace(batch.end, missing=False), ()

    def after_commit(self) -> None:
        """Let a subclass react once a batch of imported events is committed. Does nothing here."""

    def reset(self) -> None:
        """Discard the handler's state after a batch failed because another importer committed
        first.
        """


class SnapshotResync[NameT: Hashable, SnapshotT](GapHandler, ABC):
    """Repairs the read models after a store has lost events.

    For every object in the affected stream shard, it reads the current state from the store (a
    snapshot) and imports that as an event.
    """

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self._pending: dict[NameT, None] = {}
        """The objects whose current state must still be read from the store, as an ordered set."""
        self._listed: dict[int, int] = {}
        """For each shard, the latest loss of events for which snapshots have been queued.

        A loss is identified by the stream generation, a counter that increases with each loss.
        """
        # The state of the current batch.
        self._unlisted: dict[int, int] = {}
        self._recorded: Iterable[NameT] = ()
        self._snapshots: Mapping[NameT, SnapshotT] = {}
        self._resynced: set[NameT] = set()

    @abstractmethod
    def shard_of(self, name: NameT) -> int:
        """Return which shard of the store's event stream holds the events of the object `name`."""

    @abstractmethod
    def recorded_names(self) -> Iterable[NameT]:
        """Return the names of this store's objects that have a row in the read models."""

    @abstractmethod
    def live_names(self) -> Iterable[NameT]:
        """Return the names of the objects that currently exist in the store."""

    @abstractmethod
    def take_snapshots(self, names: Sequence[NameT]) -> Mapping[NameT, SnapshotT]:
        """Read the objects' current state from the store. Leave out those that are unreadable."""

    @abstractmethod
    def snapshot_events(
        self, batch: ShardBatch[Any], snapshots: Mapping[NameT, SnapshotT]
    ) -> tuple[Sequence[StoreEvent], Collection[NameT]]:
        """Convert snapshots of objects' current state to events, which are imported with `batch`.

        Return the events, and the names of the objects that need no further snapshot.
        """

    def has_work(self) -> bool:
        return bool(self._pending)

    def request(self, names: Iterable[NameT]) -> None:
        """Queue these objects for a snapshot, which repairs their read models from the store's
        state.
        """
        self._pending |= dict.fromkeys(names)

    def read_records(self, cursors: Mapping[int, StreamCursor]) -> None:
        """Prepare to repair the dashboard's records if a shard of the event stream has lost events.

        `cursors` shows which shards have a loss that is not being repaired yet. If any has, load
        the names of this store's objects from the dashboard's tables. `read_store` then queues
        those objects to have their current state read from the store.
        """
        # The other shards belong to other observers, which repair them.
        self._pending = {name: None for name in self._pending if self.shard_of(name) in cursors}
        self._listed = {shard: era for shard, era in self._listed.items() if shard in cursors}
        self._unlisted = {
            shard: cursor.generation
            for shard, cursor in cursors.items()
            if cursor.missing and self._listed.get(shard) != cursor.generation
        }
        self._recorded = self.recorded_names() if self._unlisted else ()
        self._snapshots, self._resynced = {}, set()

    def read_store(self, *, is_behind: bool) -> None:
        """Read the current state (a snapshot) of the next objects whose records need repair.

        If a shard of the event stream has lost events, all its objects are first queued for repair.
        No snapshots are taken while the import has a backlog (`is_behind`).
        """
        if self._unlisted:
            names = [*self.live_names(), *self._recorded]
            self.request(name for name in names if self.shard_of(name) in self._unlisted)
            self._listed |= self._unlisted
        if is_behind or not self._pending:
            return
        names = list(self._pending)[:SNAPSHOTS_MAX]
        self._snapshots = self.take_snapshots(names)
        for name in names:
            if name not in self._snapshots:
                logger.warning(
                    "cannot repair the read model (monitoring record) of %s after lost events: "
                    "its state in store %s is unreadable",
                    name,
                    self.alias,
                )
                del self._pending[name]

    def handle(self, batch: ShardBatch[Any]) -> tuple[StreamCursor, Sequence[StoreEvent]]:
        """Return the import cursor to save for the batch's shard, and the snapshot rows to insert.

        The snapshots repair the read models after lost events. The cursor's `missing` flag is
        cleared once all of the shard's objects have been repaired.
        """
        if batch.lost_events:
            # These snapshots predate the gap that was just found. The next batch queues the shard's
            # objects again.
            return batch.end, ()
        snapshots = {
            name: snapshot
            for name, snapshot in self._snapshots.items()
            if self.shard_of(name) == batch.shard
        }
        rows, resynced = self.snapshot_events(batch, snapshots)
        self._resynced.update(resynced)
        if batch.end.missing and self._is_complete(batch):
            return replace(batch.end, missing=False), rows
        return batch.end, rows

    def after_commit(self) -> None:
        """Stop taking snapshots of the objects that the committed batch has repaired."""
        for name in self._resynced:
            self._pending.pop(name, None)

    def reset(self) -> None:
        """Clear the queue of objects to snapshot, because another importer committed first.

        Either that importer repairs the lost events, or this importer detects the loss again.
        """
        self._pending.clear()
        self._listed.clear()

    def _is_complete(self, batch: ShardBatch[Any]) -> bool:
        if self._listed.get(batch.shard) != batch.end.generation:
            return False
        unfinished = (name for name in self._pending if name not in self._resynced)
        return not any(self.shard_of(name) == batch.shard for name in unfinished)
