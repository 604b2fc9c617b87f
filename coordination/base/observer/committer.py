"""Commits a batch of new events: stores them, updates their records, and publishes them.

Observers fold their batches in parallel, with guessed feed positions. The real positions are
reserved near the end of the transaction, by incrementing the feed's cursor. The cursor then stays
locked until the commit, so batches become visible in feed order and without gaps. If the guess was
wrong, the same transaction adds the difference to everything that it has written.

A batch is sent to the database as one message, so an observer that stalls cannot keep a row locked.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from coordination import failpoints, runtime
from coordination.base.observer import metric_totals
from coordination.base.observer.cursors import FEED_CURSOR, FEED_SHIFT, run_if_cursor_unchanged
from coordination.base.observer.event_log import EventLog, FeedPosition
from coordination.base.observer.feed import Feed
from coordination.base.observer.feed_publisher import (
    FeedChange,
    FeedPublisher,
    coalesce,
    is_crowded,
)
from coordination.base.observer.projections import (
    Projection,
    ProjectionBatch,
    ProjectionDispatcher,
    RecordKeys,
    Records,
)
from coordination.base.observer.storage.reading import BATCHED
from coordination.base.observer.storage.writing import insert_events
from coordination.connections.django_db.database import ConnectionLost, Statement
from coordination.kernel.events import StoreEvent

_RESERVE: Final = f"""
UPDATE concord_cursor SET seq = seq + %s, updated_at = clock_timestamp()
WHERE name = '{FEED_CURSOR}' RETURNING seq, epoch
"""  # noqa: S608
# Divides by zero if a row is gone or already numbered.
_NUMBER_ROWS: Final = f"""
WITH given AS (SELECT * FROM unnest(%(ids)s::bigint[], %(seqs)s::bigint[]) AS x(id, seq)),
numbered AS (
    UPDATE concord_event_row e SET seq = given.seq + shift FROM given, {FEED_SHIFT}
    WHERE e.id = given.id AND e.seq IS NULL RETURNING 1
) SELECT 1 / (count(*) = (SELECT count(*) FROM given))::int FROM numbered
"""  # noqa: S608
_SHIFT_RECORDS: Final = """
UPDATE {table} SET feed_seq = feed_seq + shift FROM {feed_shift}
WHERE shift <> 0 AND {column} = ANY(%(keys)s::text[]) AND feed_seq > %(guessed_after)s
"""


class EventCommitter:
    """Saves batches of new events, and updates the dashboard's records from them.

    All background loops of one observer process share one instance.
    """

    def __init__(
        self, event_log: EventLog, projections: Sequence[Projection], feed: Feed | None
    ) -> None:
        """Set up the committer. It also appends committed events to the Redis `feed`, if given."""
        self.event_log, self.projections = event_log, ProjectionDispatcher(projections)
        self._publisher = None if feed is None else FeedPublisher(feed, event_log, self.projections)
        # Makes this process append to the feed in the order of its commits.
        self._lock = runtime.mutex()

    def commit(
        self,
        events: Sequence[StoreEvent],
        records: Records,
        position: FeedPosition,
        *claims: Statement,
    ) -> None:
        """Give the events the next positions in the event feed, and update their objects' records.

        Both happen in one transaction. Raises CursorMoved if one of `claims` fails, and the errors
        of `database.run`.

        The caller must read its inputs in this order: its cursors (how far events have been
        processed), then `position`, then `records`.

        Args:
            events: grouped by object type, with each object's events in version order. Events
                whose type is not in `BATCHED` must already be saved in `concord_event_row`.
            records: the read model rows of the objects that the events refer to.
            position: the end of the feed.
            claims: compare-and-set updates of the cursors, so that only one observer commits.
        """
        for seq, event in enumerate(events, position.seq + 1):
            event.seq = seq
        guessed_end, batch = position.seq + len(events), self.projections.batch(records)
        stores, changes = list[Statement](), list[FeedChange]()
        for _, same_type in groupby(events, key=attrgetter("object")):
            group = list(same_type)
            stores += _store(group, guessed_end)
            changes += self._apply(batch, group)
        before = [*claims, *batch.statements()]
        after = [
            *(_shift_records(each, position.seq, guessed_end) for each in batch.written()),
            *stores,
            metric_totals.increment(metric_totals.count_by_kind(events)),
        ]
        failpoints.hit("observe.commit.before")
        with self._lock:
            end, epoch = self._run(before, len(events), after)
            if self._publisher is not None:
                failpoints.hit("observe.append.before")
                _shift_changes(changes, position.seq, end - guessed_end)
                self._publisher.publish(changes, after=end - len(events), epoch=epoch)

    def repair_feed(self) -> None:
        """Copy any events that the Redis feed is missing from the database to that feed.

        Raises the errors of `database.run`.
        """
        if self._publisher is not None:
            with self._lock:
                self._publisher.repair()

    def is_feed_unchanged(self) -> bool:
        """Return whether the Redis feed, if any, is as the last repair found it. Sends no SQL."""
        return self._publisher is None or self._publisher.is_unchanged()

    def distrust_feed(self) -> None:
        """Make the next append to the Redis event feed first compare the feed with the database.

        Call this after losing the database connection, because the database may have lost committed
        events.
        """
        if self._publisher is not None:
            self._publisher.mark_out_of_sync()

    def _apply(self, batch: ProjectionBatch, events: Sequence[StoreEvent]) -> list[FeedChange]:
        """Apply events of one type to their records, and return the entries for the feed."""
        if self._publisher is None or is_crowded(events):
            batch.apply(events)
            return [(e, batch.row(e)) for e in coalesce(events)] if self._publisher else []
        changes = []
        for event in events:
            batch.apply([event])
            changes.append((event, batch.row(event)))
        return changes

    def _run(self, before: list[Statement], count: int, after: list[Statement]) -> tuple[int, str]:
        """In one transaction, run `before`, reserve `count` feed positions, and run `after`.

        Return the last reserved position and the event feed's epoch, an id that changes whenever
        the feed's Redis stream is restarted.
        """
        reserve = Statement(_RESERVE, (count,))
        try:
            results = run_if_cursor_unchanged(self.event_log.using, *before, reserve, *after)
        except ConnectionLost:
            self.distrust_feed()  # The batch may be committed but not appended.
            raise
        end, epoch = results[len(before)].rows[0]
        return end, epoch


def _store(events: Sequence[StoreEvent], guessed_end: int) -> list[Statement]:
    if events[0].object in BATCHED:
        return insert_events(events, guessed_end)
    ids, seqs = [event.id for event in events], [event.seq for event in events]
    return [Statement(_NUMBER_ROWS, {"ids": ids, "seqs": seqs, "guessed_end": guessed_end})]


def _shift_records(written: RecordKeys, guessed_after: int, guessed_end: int) -> Statement:
    sql = _SHIFT_RECORDS.format(table=written.table, column=written.column, feed_shift=FEED_SHIFT)
    params = {
        "keys": list(written.keys),
        "guessed_after": guessed_after,
        "guessed_end": guessed_end,
    }
    return Statement(sql, params)


def _shift_changes(changes: Sequence[FeedChange], guessed_after: int, shift: int) -> None:
    for event, row in changes:
        event.seq += shift
        if row is not None and row.get("feed_seq", 0) > guessed_after:
            row["feed_seq"] += shift
