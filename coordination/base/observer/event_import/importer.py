"""The importer: reads events from the stores' own streams, and commits them to the event log.

PostgreSQL stores write event rows directly. The other stores record events themselves, in one
stream per shard. Any number of importers may run, and each reads its share of the shards. A batch
is one transaction that first moves the shards' cursors from where this importer read them, so every
event is stored and applied exactly once.
"""

from __future__ import annotations

import heapq
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from operator import attrgetter
from typing import Any, ClassVar

from coordination import failpoints
from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.cursors import CursorMoved, run_if_cursor_unchanged
from coordination.base.observer.event_import.repository import UNIMPORTED_MAX, ImportRepository
from coordination.base.observer.event_import.resync import GapHandler
from coordination.base.observer.event_import.streams import (
    EventSource,
    ShardBatch,
    StreamCursor,
    StreamPage,
    TimestampedEvent,
    advance_cursor,
    has_gone_back,
)
from coordination.base.observer.idle.rest import Rest
from coordination.base.observer.losses.monitor import has_moved
from coordination.base.observer.losses.reports import VERDICTS, Loss, LossKind, record_loss
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.base.observer.storage.writing import make_storable
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import CoordinationError
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.runtime import clock
from coordination.runtime.retry import RetryBackoff

logger = logging.getLogger(__name__)

LAG_MAX_US = 10_000_000
"""A shard with unread events is lagging if its last imported event is older than this."""

_CHECKED_VERSIONS = "SELECT key, version FROM {table} WHERE key = ANY(%s::text[])"


@dataclass(slots=True)
class _ImportedStore[EventT: TimestampedEvent]:
    """The importer's state for one store: its event source, cursors, retry backoff and backlog."""

    source: EventSource[EventT]
    repository: ImportRepository
    gaps: GapHandler
    backoff: RetryBackoff = field(default_factory=RetryBackoff)
    is_behind: bool = False
    drained: Mapping[int, StreamCursor] = field(default_factory=dict)
    """The cursors of the last step, if it found nothing to import or repair."""


class EventImporter[EventT: TimestampedEvent](ABC):
    """Imports the events of one object type, such as locks, from the stores.

    A subclass converts the stores' events to `StoreEvent`s.
    """

    object_type: ClassVar[str]
    """The type of object whose events are imported, such as "lock". It is stored in the events'
    `object` column, and prefixes the names of the import cursors.
    """
    checker_table: ClassVar[str | None] = None
    """The table of the auditor's state per object, if the importer numbers each object's events."""
    before_commit_failpoint: ClassVar[str]
    after_commit_failpoint: ClassVar[str]
    batch_size: ClassVar[int] = 1_000
    """The maximum number of events to import from one event stream (shard) in one batch."""

    def __init__(
        self,
        committer: EventCommitter,
        share: WorkShare,
        sources: Sequence[EventSource[EventT]],
        gap_handlers: Mapping[str, GapHandler] | None = None,
    ) -> None:
        """Set up an importer for the event streams of `sources`.

        If several observers run, `share` decides which of those streams this one imports.

        `gap_handlers` maps a store alias to the handler that repairs the read models after that
        store has lost events. For a store without a handler, the loss is only recorded.
        """
        self._committer, self._share, self._using = committer, share, committer.event_log.using
        self._stores = [
            _ImportedStore(
                source,
                ImportRepository(self._using, self.object_type, source.alias, shards=source.shards),
                (gap_handlers or {}).get(source.alias) or GapHandler(),
            )
            for source in sources
        ]

    @abstractmethod
    def convert(self, batch: ShardBatch[EventT]) -> list[StoreEvent]:
        """Convert the events read from one shard of a store to `StoreEvent`s, in stream order.

        Each event's data must have its stream position under the key "position".
        """

    def limit_page(self, page: StreamPage[EventT]) -> StreamPage[EventT]:
        """Let a subclass shorten a page of events that would take too long to process."""
        return page

    def after_commit(self, batch: ShardBatch[EventT], events: Sequence[StoreEvent]) -> None:  # noqa: B027
        """Let a subclass react once the `events` that it converted from `batch` are committed."""

    def step(self) -> int:
        """Import and apply one batch from each reachable store. Return the number of events.

        Raises CursorMoved if another importer committed first, and the errors of `database.run`.
        """
        return sum(self._import_store(store) for store in self._stores)

    def is_behind(self) -> bool:
        """Return whether the last step left events unread."""
        return any(store.is_behind for store in self._stores)

    def make_loop(self) -> ObserverLoop:
        """Return the loop that runs this importer."""
        name = f"{self.object_type} importer"
        return ObserverLoop(
            name, LoopRole.IMPORTER, self.step, is_behind=self.is_behind, rest=self.rest
        )

    def rest(self) -> Rest | None:
        """Return a rest in which the streams are polled without SQL, if all are drained."""
        if not all(map(self._is_drained, self._stores)):
            return None
        progress: dict[str, Sequence[str]] = {}
        for store in self._stores:
            progress |= store.repository.progress_rows(store.drained)
        return Rest(is_unchanged=self._is_unchanged if self._stores else None, progress=progress)

    def _is_drained(self, store: _ImportedStore[EventT]) -> bool:
        shards = dict.fromkeys(self._share.shards(store.source.shards), 0)
        if store.drained.keys() != shards.keys():
            return False
        is_saved = store.repository.saved_progress == shards
        return not shards or (is_saved and not store.gaps.has_work())

    def _is_unchanged(self, _now: datetime) -> bool:
        return all(self._is_drained(store) and not _has_news(store) for store in self._stores)

    def _import_store(self, store: _ImportedStore[EventT]) -> int:
        alias, shards = store.source.alias, self._share.shards(store.source.shards)
        was_behind, store.is_behind, store.drained = store.is_behind, False, {}
        if store.backoff.is_active or not shards:
            return 0
        cursors = store.repository.cursors(shards)
        store.gaps.read_records(cursors)
        try:
            store.gaps.read_store(is_behind=was_behind)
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
        try:
            imported = self._import_batches(store, batches)
        except CursorMoved:
            store.gaps.reset()
            raise
        if imported is None:
            return 0
        store.is_behind = any(batch.has_more for batch in batches)
        store.repository.record_progress({each.shard: _remaining(each) for each in batches})
        if not imported and not any(cursor.missing for cursor in cursors.values()):
            store.drained = cursors
        return imported

    def _batch(
        self, alias: str, shard: int, start: StreamCursor, page: StreamPage[EventT]
    ) -> ShardBatch[EventT]:
        page = self.limit_page(page)
        end, events = advance_cursor(start, page)
        return ShardBatch(
            alias, shard, start, end, events, page.has_more, has_gone_back(start, page)
        )

    def _import_batches(
        self, store: _ImportedStore[EventT], batches: Sequence[ShardBatch[EventT]]
    ) -> int | None:
        """Save the batches of events read from one store, and advance the store's import cursors.

        Return the number of events saved. If there were none, return the number of cursors that
        were advanced.

        Return None and commit nothing if the observer must first process events that an earlier
        Concord release imported from this store.
        """
        converted = [self.convert(batch) for batch in batches]
        moves: dict[int, tuple[StreamCursor, StreamCursor]] = {}
        shards: list[list[StoreEvent]] = []
        for batch, events in zip(batches, converted, strict=True):
            end, snapshots = store.gaps.handle(batch)
            # A snapshot is valid at its stream position only if no other importer has moved the
            # cursor. So check the cursor even if this batch does not advance it.
            if snapshots or end != batch.start:
                moves[batch.shard] = batch.start, end
            # The sort is stable, so a snapshot follows the event at the same position.
            shards.append(sorted([*events, *snapshots], key=_position) if snapshots else events)
        # Keep the order within each shard, and interleave the shards by time as far as that allows.
        merged = list(heapq.merge(*shards, key=attrgetter("at_us")))
        if moves:
            ids = store.repository.reserve_ids(len(merged)) if merged else []
            if len(ids) < len(merged):
                return None
            for event, id_ in zip(merged, ids, strict=True):
                event.id = id_
            failpoints.hit(self.before_commit_failpoint)
            self._commit(merged, store.repository.claim(moves), *self._losses(batches))
            failpoints.hit(self.after_commit_failpoint)
        store.gaps.after_commit()
        for batch, events in zip(batches, converted, strict=True):
            # Only the commit proves a gap, as another observer may have imported and trimmed.
            if batch.lost_events:
                logger.warning(
                    "store %s lost some %s events of shard %d before they were imported",
                    batch.alias,
                    self.object_type,
                    batch.shard,
                )
            self.after_commit(batch, events)
        return len(merged) or len(moves)

    def _losses(self, batches: Sequence[ShardBatch[EventT]]) -> list[Statement]:
        """Return SQL that records a loss, if one of a store's streams has gone back."""
        cursors = [batch.start for batch in batches if batch.went_back]
        if not cursors:
            return []
        alias, newest_us = batches[0].alias, max(cursor.newest_us for cursor in cursors)
        if has_moved(self._using, alias, since_us=newest_us):
            return []
        # The loss began no later than the oldest event that is known to be gone.
        times = [from_us(cursor.newest_us) for cursor in cursors if cursor.newest_us]
        key = " ".join([self.object_type, *(cursor.text() for cursor in cursors)])
        since, unproven = min(times, default=None), [VERDICTS[self.object_type]]
        return [record_loss(Loss(alias, LossKind.EVENTS_GONE, since, unproven=unproven, key=key))]

    def _commit(self, events: Sequence[StoreEvent], *claims: Statement) -> None:
        if not events:
            run_if_cursor_unchanged(self._using, *claims)
            return
        if not "".join({event.name for event in events}).isprintable():
            make_storable(events)  # The names are about to be used in a query.
        position = self._committer.event_log.position()
        records = self._committer.projections.load(self._using, events)
        if self.checker_table is not None:
            self._assign_versions(events, records[self.object_type], self.checker_table)
        self._committer.commit(events, records, position, *claims)

    def _assign_versions(
        self, events: Sequence[StoreEvent], records: Mapping[str, Any], checker_table: str
    ) -> None:
        """Give each object's events consecutive versions, continuing from its last known version.

        Two importers cannot assign the same number: all events of an object come from one shard.
        """
        projection = self._committer.projections.projections[self.object_type]
        versions = {name: projection.version(record) for name, record in records.items()}
        # The auditor skips versions that it has seen, even if the record was deleted since.
        if new := {event.name for event in events} - versions.keys():
            params = (list(new),)
            versions |= dict.fromkeys(new, 0) | dict(
                database.rows(self._using, _CHECKED_VERSIONS.format(table=checker_table), params)
            )
        for event in events:
            event.version = versions[event.name] = versions[event.name] + 1


def _has_news(store: _ImportedStore[Any]) -> bool:
    """Return whether a drained stream has grown or gone back."""
    cursors = store.drained
    positions = {shard: cursor.position for shard, cursor in cursors.items()}
    pages = store.source.read(positions, limit=1) if positions else {}
    return any(
        page.has_more or advance_cursor(cursors[shard], page)[0] != cursors[shard]
        for shard, page in pages.items()
    )


def _position(event: StoreEvent) -> int:
    position: int = event.data["position"]
    return position


def _remaining(batch: ShardBatch[Any]) -> int:
    """Estimate how many events a shard has left to import. Stores do not report that number."""
    if not batch.has_more:
        return 0
    is_lagging = clock.time_ns() // 1_000 - batch.end.newest_us > LAG_MAX_US
    return UNIMPORTED_MAX + 1 if is_lagging else max(1, len(batch.events))
