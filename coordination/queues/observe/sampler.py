"""Polls each queue's depth, oldest message age and totals, and saves them for the dashboard.

The totals are cumulative counters (published, acked and so on). Their increase since the previous
sample is added to the row of the current time interval (`QueueBucket`), so rates are exact even if
events were lost. After a long break in sampling the increase is dropped, because it is unknown in
which interval it happened. New dead letters are the exception, because health must see them. Any
number of samplers may run, because a sample older than the saved one is ignored.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Final

from django.db import DatabaseError, connections
from django.db.models import Q

from coordination import conf
from coordination.base.observer.idle.rest import ANY_EVENT, Rest
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.kernel.settings.values import ZOOKEEPER
from coordination.queues.core import declarations
from coordination.queues.core.events import queue_key
from coordination.queues.core.types import Declaration, QueueStats
from coordination.queues.observe.poll_schedule import BUSY_S, IDLE_S, PollSchedule
from coordination.queues.observe.records import QueueRecord
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.protocol import BatchStatsReader, QueueStore
from coordination.runtime import clock
from coordination.runtime.retry import RetryBackoff

logger = logging.getLogger(__name__)

BUCKET_S: Final = 10
SAMPLE_GAP_MAX_S: Final = 30
"""The longest time between two samples of a queue from which throughput is still recorded.

After a longer break, it is unknown in which interval (`QueueBucket`) the messages were processed.
"""
SAMPLES_MAX: Final = 100
"""The maximum number of queues per store whose statistics one step reads one by one."""
BATCH_SAMPLES_MAX: Final = 500
"""The same for a store that reads many queues with one call."""
RETRY_S, RETRY_S_MAX = 1.0, 10.0

_COUNTS: Final = ("delivered", "acked", "died", "expired", "lapsed")
_TOTALS: Final = (
    "published",
    "acked",
    "died",
    "expired",
    "purged",
    "moved_in",
    "moved_out",
    "redriven",
    "delivered",
    "lapsed",
)
_GAUGES: Final = ("ready", "grouped", "delayed", "in_flight", "dead")
_TYPES: Final = {
    "key": "text",
    "store": "text",
    "name": "text",
    "sampled_at": "timestamptz",
    **dict.fromkeys(_GAUGES, "bigint"),
    "oldest_at": "timestamptz",
    "publishing_paused": "boolean",
    "consuming_paused": "boolean",
    "max_length": "bigint",
    "dead_letter": "text",
    "options": "jsonb",
    "extra": "jsonb",
    **dict.fromkeys(_TOTALS, "bigint"),
}
# The new dead letters that are still waiting. RabbitMQ has this one total, in `extra`.
_UNSEEN_DEAD_LETTERS: Final = """nullif(greatest(0, least(x.dead,
    coalesce(x.died, (x.extra->>'died')::bigint, 0)
    - coalesce(was.died, (was.extra->>'died')::bigint, 0))), 0)"""

# A queue's record also shows the depth of its dead-letter queue.
_CHANGED_QUEUES: Final = f"""
WITH given (alias, after) AS (VALUES (%s, %s::bigint)), changed AS (
    SELECT name FROM concord_queue_record, given WHERE store = alias AND feed_seq > after
)
SELECT coalesce({ANY_EVENT}, 0), CASE WHEN {ANY_EVENT} <> after THEN (
    SELECT json_agg(name)::text FROM concord_queue_record
    WHERE store = alias AND (feed_seq > after OR dead_letter IN (SELECT name FROM changed))) END
FROM given
"""  # noqa: S608
_DORMANT_NAMES: Final = "SELECT name FROM concord_queue_record WHERE store = %s AND is_dormant"
# Every writer locks these rows in key order.
_SET_DORMANT: Final = """
UPDATE concord_queue_record SET is_dormant = %s WHERE key = ANY(ARRAY(
    SELECT key FROM concord_queue_record WHERE store = %s AND name = ANY(%s::text[])
    ORDER BY key FOR UPDATE))
"""


class _DormantQueues:
    """The dormant queues of the store `alias`. Methods raise the errors of `database.run`."""

    def __init__(self, using: str, alias: str) -> None:
        self._using = using
        self._alias = alias
        self._feed_seq = 0
        self._flagged: set[str] | None = None

    def changed(self) -> list[str]:
        """Return the queues with events since the previous call."""
        params = (self._alias, self._feed_seq)
        self._feed_seq, names = database.rows(self._using, _CHANGED_QUEUES, params)[0]
        return database.load_json(names) or []

    def flag_only(self, names: set[str]) -> None:
        """Set `QueueRecord.is_dormant` for these queues, and clear it for the store's others."""
        if self._flagged is None:
            rows = database.rows(self._using, _DORMANT_NAMES, (self._alias,))
            self._flagged = {name for (name,) in rows}
        for is_dormant, wrong in ((True, names - self._flagged), (False, self._flagged - names)):
            if wrong:
                database.run(
                    self._using, Statement(_SET_DORMANT, (is_dormant, self._alias, list(wrong)))
                )
        self._flagged = names


def _increase_sql(column: str) -> str:
    """Return SQL for how much a cumulative counter grew since the previous sample (at least 0). The
    value is null if there is no recent previous sample.
    """
    expression = "published + {0}.moved_in + {0}.redriven" if column == "came" else column
    new, old = (f"{name}.{expression.format(name)}" for name in ("x", "was"))
    present = "x.died IS NOT NULL AND " if column == "died" else ""
    is_recent = f"was.seen_at > clock_timestamp() - interval '{SAMPLE_GAP_MAX_S} s'"
    increase = (
        f"CASE WHEN {present}(was.is_dormant OR {is_recent}) THEN greatest(0, {new} - ({old})) END"
    )
    return f"coalesce({increase}, {_UNSEEN_DEAD_LETTERS})" if column == "died" else increase


_NEWER: Final = (
    # Compare by the store's clock, but do not let a clock that was set back block samples forever.
    "(was.key IS NULL OR was.sampled_at IS NULL OR x.sampled_at > was.sampled_at"
    " OR was.seen_at < clock_timestamp() - interval '10 s')"
    # Of two concurrent PostgreSQL statements, the later one may have read the older snapshot.
    " AND NOT coalesce((x.published < was.published OR x.delivered < was.delivered"
    " OR x.acked < was.acked) AND x.sampled_at < was.sampled_at + interval '1 s', false)"
)
# A redriven or delayed message was published long ago, but has only just become ready.
_READY_SINCE: Final = """CASE WHEN x.oldest_at IS NOT NULL THEN least(x.sampled_at,
    greatest(x.oldest_at, coalesce(was.oldest_at, was.sampled_at))) END AS oldest_at"""
SAVE: Final = f"""
WITH given AS (
    SELECT * FROM jsonb_to_recordset(%s::jsonb)
        AS y({", ".join(f"{column} {type_}" for column, type_ in _TYPES.items())})
), was AS MATERIALIZED (
    SELECT r.* FROM concord_queue_record r WHERE r.key IN (SELECT key FROM given)
    ORDER BY r.key FOR UPDATE
), newer AS (
    SELECT {", ".join(f"x.{c}" for c in _TYPES if c != "oldest_at")}, {_READY_SINCE}
    FROM given x LEFT JOIN was USING (key) WHERE {_NEWER}
), saved AS (
    INSERT INTO concord_queue_record AS r ({", ".join(_TYPES)}, seen_at)
    SELECT {", ".join(_TYPES)}, clock_timestamp() FROM newer ORDER BY key
    ON CONFLICT (key) DO UPDATE SET
        {", ".join(f"{c} = excluded.{c}" for c in (*_TYPES, "seen_at") if c != "key")}
)
INSERT INTO concord_queue_bucket AS b (key, start, published, {", ".join(_COUNTS)},
    ready, delayed, in_flight, oldest_ms)
SELECT x.key, date_bin('{BUCKET_S} s', clock_timestamp(), 'epoch'), {_increase_sql("came")},
    {", ".join(_increase_sql(column) for column in _COUNTS)}, x.ready, x.delayed, x.in_flight,
    extract(epoch FROM x.sampled_at - x.oldest_at) * 1000
FROM newer x LEFT JOIN was ON was.key = x.key ORDER BY x.key
ON CONFLICT (key, start) DO UPDATE SET
    {
    ", ".join(
        f"{c} = coalesce(b.{c} + excluded.{c}, b.{c}, excluded.{c})"
        for c in ("published", *_COUNTS)
    )
},
    ready = excluded.ready, delayed = excluded.delayed, in_flight = excluded.in_flight,
    oldest_ms = excluded.oldest_ms
"""  # noqa: S608


@dataclass
class _SampledStore:
    """The polling schedule, cached queue options and retry backoff of one sampled store."""

    alias: str
    has_events: bool
    dormant: _DormantQueues
    schedule: PollSchedule = field(default_factory=PollSchedule)
    declared: dict[str, Declaration] = field(default_factory=dict)
    """The last known options of each queue, by queue name. Used to find its dead-letter queue."""
    backoff: RetryBackoff = field(default_factory=partial(RetryBackoff, RETRY_S, RETRY_S_MAX))


class QueueSampler:
    """Polls the given stores for queue statistics, and saves them as `QueueRecord` and
    `QueueBucket` rows in the database alias `using`.
    """

    def __init__(
        self, using: str, aliases: Sequence[str], *, without_events: Collection[str] = ()
    ) -> None:
        """In the stores `without_events`, only a sample finds a new or changed queue."""
        self._using = using
        self._stores = [
            _SampledStore(alias, alias not in without_events, _DormantQueues(using, alias))
            for alias in aliases
        ]

    def step(self) -> int:
        """Save the statistics of the queues that are due for polling. Return the queue count.

        Unreachable stores are skipped. Raises the errors of `database.run`.
        """
        return sum(self._sample(sampled) for sampled in self._stores)

    def rest(self) -> Rest | None:
        """Rest if all queues are idle. Without events, only a step finds a new queue."""
        now = clock.monotonic()
        if any(each.backoff.is_active or not each.schedule.is_idle(now) for each in self._stores):
            return None
        due_s = min((each.schedule.due_in(now) for each in self._stores), default=IDLE_S)
        has_events = all(each.has_events for each in self._stores)
        return Rest(seconds=max(BUSY_S, due_s) if has_events else BUSY_S)

    def _sample(self, sampled: _SampledStore) -> int:
        if sampled.backoff.is_active:
            return 0
        sampled.dormant.flag_only(sampled.schedule.rarely_polled())
        sampled.schedule.note_changes(sampled.dormant.changed(), clock.monotonic())
        samples: list[QueueStats] = []
        try:
            # Extend from a generator, so that the samples taken before an error are kept.
            samples.extend(_sample_due(sampled))
            sampled.backoff.reset()
        except CoordinationError as error:
            if samples:
                sampled.backoff.reset()
            sampled.backoff.begin()
            logger.warning(
                "Could not read the queue statistics of store %s: %s", sampled.alias, error
            )
        if samples:
            rows = sorted(map(as_row, samples), key=lambda row: str(row["key"]))
            try:
                database.run(self._using, Statement(SAVE, (json.dumps(rows),)))
            except Exception:
                sampled.schedule.note_changes({each.name for each in samples}, clock.monotonic())
                raise
        return len(samples)


def resample(using: str, alias: str, names: Collection[str]) -> None:
    """Refresh the saved statistics (`QueueRecord`) of the queues `names` from their store now.

    Called after an operator's action, so that the result shows before `concord observe` next polls.
    Related queues are refreshed too: the dead-letter queues of `names`, and every queue whose dead
    letters go to one of those or to one of `names`.

    Creates no records, and does nothing unless the database `using` is PostgreSQL. A failure is
    only logged.
    """
    if connections[using].vendor != "postgresql":
        return
    records = QueueRecord.objects.using(using).filter(store=alias)
    try:
        named = {*names, *records.filter(name__in=names).values_list("dead_letter", flat=True)}
        affected = records.filter(Q(name__in=named) | Q(dead_letter__in=named - {""}))
        store = queue_store(alias)
        rows = [
            as_row(store.stats(store.declare(name, {})))
            for name in affected.order_by("key").values_list("name", flat=True)[:SAMPLES_MAX]
        ]
        if rows:
            database.run(using, Statement(SAVE, (json.dumps(rows),)))
    except (CoordinationError, DatabaseError, StatementError) as error:
        logger.warning("Could not read the queue statistics of store %s: %s", alias, error)


def aliases() -> list[str]:
    """Return the aliases of the stores that can hold queues."""
    stores = conf.current().stores.values()
    return [each.alias for each in stores if each.backend != ZOOKEEPER and _has_queues(each.alias)]


def _has_queues(alias: str) -> bool:
    try:
        queue_store(alias)
    except NotSupportedByStore, ImportError:
        return False  # An in-memory SQLite database, or a missing client library.
    return True


def _sample_due(sampled: _SampledStore) -> Iterator[QueueStats]:
    store = queue_store(sampled.alias)
    due = sampled.schedule.due(store.names(), clock.monotonic(), limit=BATCH_SAMPLES_MAX)
    if not isinstance(store, BatchStatsReader):
        yield from (_sample_queue(sampled, store, name) for name in due[:SAMPLES_MAX])
    elif due:
        started = clock.monotonic()
        samples = store.stats_many(due)
        took_s = (clock.monotonic() - started) / len(due)
        for stats in samples:
            _schedule_next(sampled, stats, took_s=took_s)
        yield from samples


def _sample_queue(sampled: _SampledStore, store: QueueStore, name: str) -> QueueStats:
    started = clock.monotonic()
    try:
        # The store listed this queue, so it is already declared and this call only reads.
        known = sampled.declared.get(name) or store.declare(name, {})
        stats = store.stats(known)
        if stats.declaration is not None and stats.declaration.dead_letter != known.dead_letter:
            # The dead-letter queue has changed, so read the statistics again.
            stats = store.stats(stats.declaration)
    except CoordinationError:
        # Only this queue may be down, so let the other queues go first next time.
        sampled.schedule.record_poll(name, clock.monotonic(), took_s=0, snapshot=None)
        raise
    sampled.declared[name] = stats.declaration or known
    _schedule_next(sampled, stats, took_s=clock.monotonic() - started)
    return stats


def _schedule_next(sampled: _SampledStore, stats: QueueStats, *, took_s: float) -> None:
    depths = (stats.ready, stats.delayed, stats.in_flight, stats.dead)
    sampled.schedule.record_poll(
        stats.name,
        clock.monotonic(),
        took_s=took_s,
        snapshot=(stats.totals, depths),
        may_sleep=sampled.has_events and not any(depths),
    )


def as_row(stats: QueueStats) -> dict[str, Any]:
    """Convert a queue's statistics to `QueueRecord` column values that can be sent as JSON."""
    totals, declared = stats.totals, stats.declaration
    oldest_at = None
    if stats.oldest_age is not None:
        oldest_at = (stats.at - timedelta(seconds=stats.oldest_age)).isoformat()
    total_columns = dict.fromkeys(_TOTALS)
    if totals is not None:
        field_names = {"died": "dead"}
        total_columns = {
            column: getattr(totals, field_names.get(column, column)) for column in _TOTALS
        }
    return {
        "key": queue_key(stats.store, stats.name),
        "store": stats.store,
        "name": stats.name,
        "sampled_at": stats.at.isoformat(),
        **{gauge: getattr(stats, gauge) for gauge in _GAUGES},
        "oldest_at": oldest_at,
        "publishing_paused": stats.publishing_paused,
        "consuming_paused": stats.consuming_paused,
        "max_length": None if declared is None else declared.max_length,
        "dead_letter": "" if declared is None else declared.dead_letter or "",
        "options": {} if declared is None else declarations.values_of(declared),
        "extra": dict(stats.extra),
        **total_columns,
    }
