"""Adds new measurements to the table behind the history charts, every ten seconds.

Two cursors record the progress: the last event that was counted, and the time up to which queue and
cache samples were copied. They move by compare-and-set in the transaction that adds the
measurements, so nothing is counted twice however many observers run. The number of statements and
of written rows does not depend on the number of events.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from coordination.base.observer.cursors import (
    FEED_CURSOR,
    CursorMoved,
    move_cursor,
    run_if_cursor_unchanged,
)
from coordination.base.observer.idle.rest import ANY_EVENT, Rest, while_true
from coordination.base.observer.idle.viewers import HAS_VIEWER
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.health.api import read_observer_progress
from coordination.health.charts import celery_queues, sources
from coordination.health.charts.buckets import (
    BUCKET_S,
    MEASUREMENTS,
    OBJECTS_MAX,
    PEAKS,
    RETENTION_S,
    SUMS,
    TOTAL,
    Buckets,
    collect,
    roll_up,
    round_down,
)
from coordination.runtime import clock

EVENT_CURSOR: Final = "history-events"
TIME_CURSOR: Final = "history-time"
"""The name of the cursor that holds the time (epoch seconds) up to which history is complete."""

SETTLE_S: Final = 2
"""The seconds to wait after a time bucket ends before reading its data, so that its last writes can
commit.
"""
EVENTS_MAX: Final = 20_000
PERIOD_MAX_S: Final = 300
"""The longest period, in seconds, whose queue and cache samples one batch adds to the history.

`EVENTS_MAX` likewise limits the number of events in a batch.
"""
BACKFILL_EVENTS: Final = 1_000_000
"""The maximum number of past events that are counted when the history is first created.

Counting more would delay the charts of the present.
"""
RECENT_S: Final = 30
"""The longest gap, in seconds, in the chart history that is filled with current values.

After a longer gap, the current values are stored only in the newest time bucket.
"""

_POSITION: Final = """
SELECT extract(epoch FROM clock_timestamp())::float8,
    coalesce((SELECT seq FROM concord_cursor WHERE name = %s), 0),
    (SELECT seq FROM concord_cursor WHERE name = %s),
    (SELECT seq FROM concord_cursor WHERE name = %s)
"""
_CREATE_CURSORS: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, %s, ''), (%s, 0, '')
ON CONFLICT DO NOTHING
"""
_ADD: Final = f"""
INSERT INTO concord_history AS h (primitive, key, length_s, start, {", ".join(MEASUREMENTS)})
SELECT primitive, key, length_s, to_timestamp(start_s), {", ".join(MEASUREMENTS)}
FROM jsonb_to_recordset(%s::jsonb) AS x(primitive text, key text, length_s int, start_s bigint,
    {", ".join(f"{name} bigint" for name in MEASUREMENTS)})
ON CONFLICT (primitive, key, length_s, start) DO UPDATE SET
    {", ".join(f"{n} = coalesce(h.{n} + excluded.{n}, h.{n}, excluded.{n})" for n in SUMS)},
    {", ".join(f"{n} = greatest(h.{n}, excluded.{n})" for n in PEAKS)}
"""  # noqa: S608
# A long bucket collects the most active objects of many short ones.
_DELETE_LEAST_ACTIVE: Final = """
DELETE FROM concord_history WHERE id = ANY(ARRAY(
    SELECT ranked.id FROM unnest(%s::int[], %s::bigint[]) AS x(length_s, start_s), LATERAL (
        SELECT id, row_number() OVER (PARTITION BY primitive ORDER BY activity DESC, key) AS rank
        FROM concord_history
        WHERE length_s = x.length_s AND start = to_timestamp(x.start_s) AND key <> ''
    ) ranked WHERE rank > %s))
"""
_DELETE_OLD: Final = "DELETE FROM concord_history WHERE " + " OR ".join(  # noqa: S608
    f"length_s = {length_s} AND start < to_timestamp(%s)" for length_s in RETENTION_S
)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryPosition:
    """The sampler's progress in filling the history charts, and the newest data available.

    Events have been counted up to sequence number `counted_seq`, and the newest event has
    `feed_seq`. Queue and cache samples have been copied up to the time `sampled_until_s`, and the
    database's current time is `now_s`.
    """

    now_s: float
    feed_seq: int
    counted_seq: int
    sampled_until_s: int

    @property
    def settled_s(self) -> int:
        """The end of the newest time bucket that is safe to read, in epoch seconds.

        That bucket ended at least `SETTLE_S` seconds ago, so its writes have had time to commit.
        """
        return round_down(int(self.now_s) - SETTLE_S)


class HistorySampler:
    """Writes the data of the history charts (`HistoryBucket` rows) to the database `using`."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._due_at = 0.0

    def step(self) -> int:
        """Save the next batch of measurements for the history charts, if one is due.

        A batch is due when a time bucket has ended, or when older data is still waiting to be
        added.

        Return the number of batches added, 0 or 1. Raises the errors of `database.run`.
        """
        if not self.is_due():
            return 0
        started_at, position = clock.monotonic(), self.read_position()
        with suppress(CursorMoved):  # another observer has added this batch
            if self.add_batch(position):
                wait_s = position.settled_s + BUCKET_S + SETTLE_S - position.now_s
                self._due_at = started_at + wait_s
            return 1
        return 0

    def rest(self) -> Rest:
        """Skip one batch, whose time bucket the next one fills too."""
        return Rest(seconds=self._due_at + BUCKET_S - clock.monotonic())

    def is_due(self) -> bool:
        """Return whether the next batch of measurements for the history charts is due."""
        return clock.monotonic() >= self._due_at

    def read_position(self) -> HistoryPosition:
        """Return the last event and the time up to which the history charts have been filled.

        Create the database rows that track this progress if they do not exist.
        """
        params = (FEED_CURSOR, EVENT_CURSOR, TIME_CURSOR)
        now_s, feed_seq, counted_seq, until_s = database.rows(self._using, _POSITION, params)[0]
        if counted_seq is None or until_s is None:
            values = (EVENT_CURSOR, max(0, feed_seq - BACKFILL_EVENTS), TIME_CURSOR)
            database.run(self._using, Statement(_CREATE_CURSORS, values))
            return self.read_position()
        return HistoryPosition(
            now_s=now_s, feed_seq=feed_seq, counted_seq=counted_seq, sampled_until_s=until_s
        )

    def add_batch(self, position: HistoryPosition) -> bool:
        """Save the next batch of chart measurements, starting after `position`.

        Return whether the charts have caught up with the newest data.

        Raises CursorMoved if another observer has already added this batch. Also raises the errors
        of `database.run`.
        """
        using, since_s, now_s = self._using, position.sampled_until_s, int(position.now_s)
        seq = min(position.feed_seq, position.counted_seq + EVENTS_MAX)
        until_s = self._period_end(position)
        recent = _recent_buckets(since_s, until_s) if until_s == position.settled_s else []
        parts = [
            *sources.read_events(using, position.counted_seq, seq, now_s=now_s),
            *sources.read_period(using, since_s, until_s, recent),
            *celery_queues.read_period(since_s, until_s, recent),
        ]
        # Without current records, the absence of events does not show that nothing happened.
        if recent and seq == position.feed_seq and not read_observer_progress().is_stale:
            parts += sources.read_current(using, recent)
        run_if_cursor_unchanged(
            using,
            move_cursor(EVENT_CURSOR, before=position.counted_seq, after=seq),
            move_cursor(TIME_CURSOR, before=since_s, after=until_s),
            *save_statements(roll_up(collect(parts), now_s)),
            Statement(_DELETE_OLD, [now_s - kept for kept in RETENTION_S.values()]),
        )
        return seq == position.feed_seq and until_s >= position.settled_s

    def _period_end(self, position: HistoryPosition) -> int:
        """Return the end, in epoch seconds, of the next period to copy into the chart history.

        A backlog is copied at most `PERIOD_MAX_S` seconds at a time. These seconds are counted from
        the oldest data still to copy, so that a long gap without data is skipped in one step.
        """
        since_s, settled_s = position.sampled_until_s, position.settled_s
        if settled_s - since_s <= PERIOD_MAX_S:
            return max(since_s, settled_s)  # the clock may have been set back
        firsts_s = (sources.first_stored(self._using, since_s), celery_queues.first_run(since_s))
        first_s = min((each for each in firsts_s if each is not None), default=None)
        return settled_s if first_s is None else min(settled_s, round_down(first_s) + PERIOD_MAX_S)


def _recent_buckets(since_s: int, until_s: int) -> list[int]:
    """Return the start times of the time buckets to fill with a sample of the current state.

    That is every bucket from `since_s` to `until_s`, or only the last one if that period is longer
    than `RECENT_S`.
    """
    first_s = since_s if until_s - since_s <= RECENT_S else until_s - BUCKET_S
    return list(range(first_s, until_s, BUCKET_S))


def save_statements(buckets: Buckets) -> list[Statement]:
    """Return the SQL statements that add the measurements in `buckets` to the history table.

    They also delete all but the `OBJECTS_MAX` most active queues and caches of each period.
    """
    rows = [bucket._asdict() | dict(values) for bucket, values in buckets.items()]
    periods = sorted({(each.length_s, each.start_s) for each in buckets if each.key != TOTAL})
    lengths, starts = [each[0] for each in periods], [each[1] for each in periods]
    statements = [Statement(_ADD, (json.dumps(rows),))] if rows else []
    if periods:
        statements.append(Statement(_DELETE_LEAST_ACTIVE, (lengths, starts, OBJECTS_MAX)))
    return statements


def make_loops(using: str) -> list[ObserverLoop]:
    """Return the loops that `concord observe` runs to fill the history charts in the database
    `using`. Does no I/O.
    """
    sampler = HistorySampler(using)
    return [
        ObserverLoop(
            "history sampler",
            LoopRole.SAMPLER,
            sampler.step,
            is_behind=sampler.is_due,
            rest=sampler.rest,
            wakes_on=(ANY_EVENT, while_true(HAS_VIEWER)),
        )
    ]
