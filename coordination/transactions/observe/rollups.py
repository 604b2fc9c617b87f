"""Counts transaction events per time interval, for throughput and latency statistics. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from coordination.kernel.events import StoreEvent
from coordination.transactions.core.late_finishes import is_placeholder
from coordination.transactions.observe.projection import ProjectedTransaction

BUCKET_S = 5


@dataclass(slots=True, kw_only=True)
class RollUpBucket:
    """The transaction counts and latencies of one time interval: the columns of a `RollUp` row.

    The `decide_*` fields measure the time from a transaction's start to its decision. The
    `window_*` fields measure the time from the decision until every branch has finished. They leave
    out the transactions for which that was not recorded.
    """

    begun: int = 0
    committed: int = 0
    aborted: int = 0
    ended: int = 0
    decide_ms_sum: int = 0
    decide_ms_max: int = 0
    window_ms_sum: int = 0
    window_ms_max: int = 0
    window_10ms: int = 0
    """The number of transactions that ended within 10 ms of their decision. The following fields
    continue the histogram.
    """
    window_100ms: int = 0
    window_1s: int = 0
    window_10s: int = 0
    window_longer: int = 0


WINDOWS_MS = {10: "window_10ms", 100: "window_100ms", 1_000: "window_1s", 10_000: "window_10s"}
"""The histogram of the time from a transaction's decision until all its branches have finished.

Maps each bin's upper bound, in milliseconds, to the `RollUpBucket` field that holds its count.
"""


def bucket_of(at: datetime) -> datetime:
    """Return the start of the statistics interval, `BUCKET_S` seconds long, that contains `at`."""
    second = int(at.timestamp())
    return datetime.fromtimestamp(second - second % BUCKET_S, tz=UTC)


def count(
    events: Iterable[tuple[StoreEvent, ProjectedTransaction]],
) -> dict[datetime, RollUpBucket]:
    """Count events into time buckets, and return the buckets by their start time.

    Each event comes paired with its transaction's record as it was after that event.
    """
    buckets: dict[datetime, RollUpBucket] = {}
    for event, record in events:
        if event.kind in _COUNTERS:
            _COUNTERS[event.kind](buckets.setdefault(bucket_of(event.at), RollUpBucket()), record)
    return buckets


def _count_begun(bucket: RollUpBucket, _record: ProjectedTransaction) -> None:
    bucket.begun += 1


def _count_decided(bucket: RollUpBucket, record: ProjectedTransaction) -> None:
    if record.outcome == "committed":
        bucket.committed += 1
    else:
        bucket.aborted += 1
    took_ms = _between_ms(record.begun_at, record.decided_at)
    bucket.decide_ms_sum += took_ms
    bucket.decide_ms_max = max(bucket.decide_ms_max, took_ms)


def _count_ended(bucket: RollUpBucket, record: ProjectedTransaction) -> None:
    bucket.ended += 1
    if record.decided_at is None or is_placeholder(record.ended_at, record.decided_at):
        return
    took_ms = _between_ms(record.decided_at, record.ended_at)
    bucket.window_ms_sum += took_ms
    bucket.window_ms_max = max(bucket.window_ms_max, took_ms)
    bounds = (column for bound_ms, column in WINDOWS_MS.items() if took_ms <= bound_ms)
    column = next(bounds, "window_longer")
    setattr(bucket, column, getattr(bucket, column) + 1)


_COUNTERS = {
    "transaction.begun": _count_begun,
    "transaction.decided": _count_decided,
    "transaction.ended": _count_ended,
}


def _between_ms(start: datetime | None, end: datetime | None) -> int:
    if start is None or end is None:
        return 0
    return max(0, round((end - start).total_seconds() * 1000))
