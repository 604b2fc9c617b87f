"""The importer: copies events from the stores' own streams into `concord_event`.

PostgreSQL stores write to that table directly. The other stores record events themselves, in one
stream per shard. Any number of importers may run. Each batch is one transaction that first moves
the shards' cursors from where this importer read them, so every event is copied exactly once.
"""

from __future__ import annotations

import heapq
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Generic

from coordination import failpoints
from coordination.exceptions import CoordinationError
from coordination.observing.cursors import CursorMoved
from coordination.observing.event_import.repository import ImportRepository, ImportRow
from coordination.observing.event_import.resync import GapHandler
from coordination.observing.event_import.streams import (
    EventSource,
    EventT,
    ShardBatch,
    StreamCursor,
    StreamPage,
    advance_cursor,
)
from coordination.runtime.retry import RetryBackoff

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _ImportedStore(Generic[EventT]):
    """The importer's state for one store: its event source, retry backoff and backlog."""

    source: EventSource[EventT]
    gaps: GapHandler
    backoff: RetryBackoff = field(default_factory=RetryBackoff)
    remaining: int = 0
    """A lower bound on the number of events in the store that are still to be imported."""


class EventImporter(ABC, Generic[EventT]):
    """Copies the events of one object type, such as locks, from the stores into `concord_event`.

    A subclass converts the events to rows of that table.
    """

    object_type: ClassVar[str]
    """The type of object whose events are imported, such as "lock". It is stored in the events'
    `object` column, and prefixes the names of the import cursors.
    """
    insert_sql: ClassVar[str]
    """The SQL that inserts imported events into `concord_event`.

    `versioned_insert_sql` can build it.
    """
    before_commit_failpoint: ClassVar[str]
    after_commit_failpoint: ClassVar[str]
    batch_size: ClassVar[int] = 500
    """The maximum number of events to import from one event stream (shard) in one batch."""

    def __init__(
        self,
        using: str,
        sources: Sequence[EventSource[EventT]],
        gap_handlers: Mapping[str, GapHandler] | None = None,
    ) -> None:
        """Set up an importer that copies events from `sources` into the database `using`.

        `gap_handlers` maps a store alias to the handler that repairs the read models after that
        store has lost events. For a store without a handler, the loss is only recorded.
        """
        self._repository = ImportRepository(using, kind=self.object_type, copy=self.insert_sql)
        handlers = gap_handlers or {}
        self._stores = [
            _ImportedStore(source, handlers.get(source.alias) or GapHandler()) for source in sources
        ]

    @abstractmethod
    def event_rows(self, batch: ShardBatch[EventT]) -> list[ImportRow]:
        """Convert the new events of one stream shard to `concord_event` rows, in stream order."""

    def after_commit(self, batch: ShardBatch[EventT], rows: Sequence[ImportRow]) -> None:
        """A hook for subclasses, called after a batch of imported events has been committed.

        `rows` are the `concord_event` rows that `event_rows` built for the batch.
        """

    def step(self) -> int:
        """Import one batch from each reachable store. Return how many events were copied.

        Returns 0 while too many imported events are waiting for the observer. Raises CursorMoved if
        another importer committed first, and the errors of `database.run`.
        """
        if self._repository.is_backlogged():
            return 0
        return sum(self._import_store(store) for store in self._stores)

    def _import_store(self, store: _ImportedStore[EventT]) -> int:
        if store.backoff.is_active:
            return 0
        alias = store.source.alias
        cursors = self._repository.cursors(alias, store.source.shards)
        store.gaps.read_records(cursors)
        try:
            store.gaps.read_store(is_behind=store.remaining > 0)
            positions = {shard: cursor.position for shard, cursor in cursors.items()}
            pages = store.source.read(positions, limit=self.batch_size)
        except CoordinationError as error:
            store.backoff.begin()
            logger.warning(
                "cannot read the %s events of store %s: %s", self.object_type, alias, error
            )
            return 0
        store.backoff.reset()
        batches = [self._batch(alias, shard, cursors[shard], page) for shard, page in pages.items()]
        copied = self._commit(store, batches)
        store.remaining = sum(self.batch_size for batch in batches if batch.has_more)
        self._repository.record_progress(alias, left=store.remaining)
        return copied

    def _batch(
        self, alias: str, shard: int, start: StreamCursor, page: StreamPage[EventT]
    ) -> ShardBatch[EventT]:
        end, events = advance_cursor(start, page)
        batch = ShardBatch(alias, shard, start, end, events, page.has_more)
        if batch.lost_events:
            logger.warning(
                "store %s lost some %s events of shard %d before they were imported",
                alias,
                self.object_type,
                shard,
            )
        return batch

    def _commit(self, store: _ImportedStore[EventT], batches: Sequence[ShardBatch[EventT]]) -> int:
        event_rows = [self.event_rows(batch) for batch in batches]
        moves: dict[int, tuple[StreamCursor, StreamCursor]] = {}
        shards: list[list[ImportRow]] = []
        for batch, rows in zip(batches, event_rows, strict=True):
            end, snapshots = store.gaps.handle(batch)
            # A snapshot is valid at its stream position only if no other importer has moved the
            # cursor. So check the cursor even if this batch does not advance it.
            if snapshots or end != batch.start:
                moves[batch.shard] = batch.start, end
            # The sort is stable, so a snapshot follows the event at the same position.
            shards.append(sorted([*rows, *snapshots], key=lambda row: row.position))
        # Keep the order within each shard, and interleave the shards by time as far as that allows.
        merged = list(heapq.merge(*shards, key=lambda row: row.at))
        if moves:
            failpoints.hit(self.before_commit_failpoint)
            try:
                self._repository.commit(store.source.alias, moves, merged)
            except CursorMoved:
                store.gaps.reset()
                raise
            failpoints.hit(self.after_commit_failpoint)
        store.gaps.after_commit()
        for batch, rows in zip(batches, event_rows, strict=True):
            self.after_commit(batch, rows)
        return len(merged) or len(moves)
