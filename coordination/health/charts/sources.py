"""Reads the measurements for the history charts, from the event log and the monitoring tables.

Events are counted at the time when they happened, however late they were imported. Queues and
caches are sampled, so they have no measurements for a time when no observer ran.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from coordination.base.observer.storage import reading
from coordination.base.observer.storage.record_format import BATCHES
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.counters.observe.projection import CHANGES
from coordination.health.charts.buckets import (
    BUCKET_S,
    TOTAL,
    BucketId,
    Measurements,
    Primitive,
    round_down,
)
from coordination.kernel.events import StoreEvent
from coordination.locks.observe.history_rows import VICTIM_EVENTS
from coordination.queues.observe.sampler import SAMPLE_GAP_MAX_S
from coordination.transactions.observe.records import TransactionRecord

Parts = Iterator[tuple[BucketId, Measurements]]

IN_DOUBT_AFTER_S: Final = 1

_COUNTED: Final = {
    Primitive.TRANSACTIONS: ("committed", "aborted", "decide_ms", "decide_ms_max"),
    Primitive.LOCKS: ("grants", "waits", "deadlocks", "stale_writes"),
    Primitive.COUNTERS: ("changes",),
}
"""The names of the chart measurements that are counted from events, for each kind of primitive.

They are zero for a time interval without events.
"""


def _bucket_of(time: str) -> str:
    return f"floor(extract(epoch FROM {time}) / {BUCKET_S})::bigint * {BUCKET_S}"


_OUTCOMES: Final = f"""
SELECT gid, outcome, (extract(epoch FROM begun_at) * 1000000)::bigint
FROM ({TransactionRecord.packing.select_named(("gid", "outcome", "begun_at"))}) records
"""  # noqa: S608
_LOCK_MEASUREMENTS: Final = {"lock.granted": "grants", "lock.waiting": "waits"}
_MERGED_CHANGES_MAX: Final = 10**15

_FIRST_STORED: Final = """
SELECT floor(extract(epoch FROM least(
    (SELECT min(start) FROM concord_queue_bucket WHERE start >= to_timestamp(%s)),
    (SELECT min(start) FROM concord_cache_bucket WHERE start >= to_timestamp(%s)),
    (SELECT min(at) FROM concord_lock_refusal WHERE at >= to_timestamp(%s)))))::bigint
"""
_STALE_WRITES: Final = f"""
SELECT {_bucket_of("at")}, count(*) FROM concord_lock_refusal
WHERE at >= to_timestamp(%s) AND at < to_timestamp(%s) AND what <> 'release' GROUP BY 1
"""  # noqa: S608
_CACHES: Final = f"""
SELECT key, {_bucket_of("start")}, hits, fetched, stale_us FROM concord_cache_bucket
WHERE start >= to_timestamp(%s) AND start < to_timestamp(%s) AND hits + fetched > 0
"""  # noqa: S608
# An idle or very long queue is not sampled in every bucket. Its next sample makes up for that, so
# such a bucket counts as zero.
_QUEUES: Final = f"""
WITH stored AS (
    SELECT key, {_bucket_of("start")} AS start_s, published, acked, ready FROM concord_queue_bucket
    WHERE start >= to_timestamp(%s) AND start < to_timestamp(%s)
), latest AS (
    SELECT key, start_s, 0 * published AS zero, ready, dead
    FROM concord_queue_record, unnest(%s::bigint[]) AS start_s
    WHERE seen_at > now() - interval '{SAMPLE_GAP_MAX_S} s'
)
SELECT key, start_s, key IN (SELECT store || ' ' || dead_letter FROM concord_queue_record),
    CASE WHEN s.key IS NULL THEN l.zero ELSE s.published END,
    CASE WHEN s.key IS NULL THEN l.zero ELSE s.acked END, coalesce(s.ready, l.ready), l.dead
FROM stored s FULL JOIN latest l USING (key, start_s)
"""  # noqa: S608
_IN_USE: Final = f"""
SELECT EXISTS (SELECT FROM concord_transaction_record)
        OR EXISTS (SELECT FROM {BATCHES} WHERE source = 'concord_transaction_record'),
    EXISTS (SELECT FROM concord_lock_record)
        OR EXISTS (SELECT FROM {BATCHES} WHERE source = 'concord_lock_record'),
    EXISTS (SELECT FROM concord_counter_record),
    (SELECT count(*) FROM concord_transaction_record
    WHERE ended_at IS NULL AND outcome IS NULL
        AND begun_at < now() - interval '{IN_DOUBT_AFTER_S} s'
        AND branches @? '$[*] ? (@.vote == "yes" && @.actual == null && @.mode != "saga")')
"""  # noqa: S608


def read_events(using: str, after: int, until: int, *, now_s: int) -> Parts:
    """Yield counts of commits, lock grants, counter changes and so on, for each time bucket.

    Only events whose sequence number is above `after` and at most `until` are counted.
    """
    if until <= after:
        return
    yield from _decisions(using, after, until, now_s=now_s)
    by_second: Counter[tuple[str, int, str]] = Counter()
    for event in reading.read_events(using, after, until, "lock", "counter"):
        if (measured := _measure(event)) is not None:
            by_second[event.object, event.at_us // 1_000_000, measured[0]] += measured[1]
    for (object_type, at_s, name), count in by_second.items():
        primitive = Primitive(f"{object_type}s")
        # A store's clock may be ahead.
        bucket = BucketId(primitive, TOTAL, round_down(min(at_s, now_s)))
        yield bucket, dict.fromkeys(_COUNTED[primitive], 0) | {name: count}


def _decisions(using: str, after: int, until: int, *, now_s: int) -> Parts:
    """Yield the outcome and the time to decide of each transaction that was decided."""
    events = reading.read_events(using, after, until, "transaction")
    decisions = {event.name: event for event in events if event.kind == "transaction.decided"}
    if not decisions:
        return
    gids = list(decisions)
    for gid, outcome, begun_us in database.rows(using, _OUTCOMES, (gids, gids)):
        at_us = decisions[gid].at_us
        decide_ms = max(0, round((at_us - begun_us) / 1000)) if begun_us else 0
        counts = (int(outcome == "committed"), int(outcome == "aborted"), decide_ms, decide_ms)
        bucket = BucketId(Primitive.TRANSACTIONS, TOTAL, round_down(min(at_us // 1_000_000, now_s)))
        yield bucket, dict(zip(_COUNTED[Primitive.TRANSACTIONS], counts, strict=True))


def _measure(event: StoreEvent) -> tuple[str, int] | None:
    """Return what a lock or counter event adds to the charts, such as `("deadlocks", 1)`.

    Return None if the charts do not count the event.
    """
    if event.kind in _LOCK_MEASUREMENTS:
        return _LOCK_MEASUREMENTS[event.kind], 1
    if event.kind in VICTIM_EVENTS and isinstance(event.data.get("deadlock"), dict):
        return "deadlocks", 1
    if event.kind not in CHANGES:
        return None
    # One counter event can stand for the changes `first` to `v`.
    first, last = event.data.get("first"), event.data.get("v")
    if type(first) is int and type(last) is int and 0 <= first <= last < _MERGED_CHANGES_MAX:
        return "changes", last - first + 1
    return "changes", 1


def first_stored(using: str, since_s: int) -> int | None:
    """Return the time of the first queue sample, cache sample or rejected lock operation since
    `since_s`.

    Both times are in epoch seconds. Return None if the database `using` has no such row.
    """
    first_s: int | None = database.value(using, _FIRST_STORED, (since_s,) * 3)
    return first_s


def read_period(using: str, since_s: int, until_s: int, recent: Sequence[int]) -> Parts:
    """Yield the chart measurements of queues, caches and writes rejected for a stale fencing token.

    The measurements cover the finished period from `since_s` to `until_s`, in epoch seconds.
    `recent` holds the start times of the newest time buckets. If a queue was not sampled during one
    of those buckets, its latest sample is used instead.
    """
    stale_writes, caches, queues = database.run(
        using,
        Statement(_STALE_WRITES, (since_s, until_s)),
        Statement(_CACHES, (since_s, until_s)),
        Statement(_QUEUES, (since_s, until_s, list(recent))),
    )
    for start_s, count in stale_writes.rows:
        yield BucketId(Primitive.LOCKS, TOTAL, start_s), {"stale_writes": count}
    for key, start_s, hits, fetched, stale_us in caches.rows:
        values = {"hits": hits, "fetched": fetched, "stale_us": stale_us}
        yield BucketId(Primitive.CACHES, TOTAL, start_s), values
        yield BucketId(Primitive.CACHES, key, start_s), values | {"activity": hits + fetched}
    yield from _queue_parts(queues.rows)


def _queue_parts(rows: Sequence[Sequence[Any]]) -> Parts:
    """Yield each queue's measurements per time bucket, followed by the totals of all queues.

    In the totals, the messages in a dead-letter queue count as `dead` and not as `backlog`.
    """
    totals: dict[int, dict[str, int]] = {}
    for key, start_s, is_dead_letter_queue, published, acked, backlog, dead in rows:
        known = {"published": published, "acked": acked, "backlog": backlog, "dead": dead}
        values = {name: value for name, value in known.items() if value is not None}
        yield (
            BucketId(Primitive.QUEUES, key, start_s),
            _with_sampled_time(values) | {"activity": sum(values.values())},
        )
        total = totals.setdefault(start_s, {"backlog": 0, "dead": 0})
        share = {"dead": backlog} if is_dead_letter_queue else values | {"dead": 0}
        for name, value in share.items():
            total[name] = total.get(name, 0) + value
    for start_s, total in totals.items():
        yield BucketId(Primitive.QUEUES, TOTAL, start_s), _with_sampled_time(total)


def _with_sampled_time(values: dict[str, int]) -> dict[str, int]:
    return values | {"sampled_s": BUCKET_S} if "published" in values else values


def read_current(using: str, recent: Sequence[int]) -> Parts:
    """Yield the current number of in-doubt transactions for each of the latest time buckets.

    `recent` holds the buckets' start times. Also yield event counts of zero for them, so that the
    charts can tell a period without events from one that was not observed. Call this only while
    `concord observe` has the monitoring tables up to date.
    """
    *in_use, in_doubt = database.rows(using, _IN_USE)[0]
    for (primitive, columns), is_used in zip(_COUNTED.items(), in_use, strict=True):
        values = dict.fromkeys(columns, 0)
        if primitive is Primitive.TRANSACTIONS:
            values["in_doubt"] = in_doubt
        if is_used:
            yield from ((BucketId(primitive, TOTAL, start_s), values) for start_s in recent)
