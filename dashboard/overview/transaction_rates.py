"""Queries for the overview's transaction figures: recent rates and in-doubt transactions."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from coordination.transactions.observe.records import RollUp

from ..event_log.changes import until_changed
from ..format.labels import WINDOWS
from ..format.timestamps import epoch_ms
from ..limits import HISTORY_BUCKETS
from ..lists.conditions import time_at

BUCKET_MS: Final = 5_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RateBucket:
    """The transaction counts and timings of one five-second bucket."""

    at_ms: int
    begun: int = 0
    committed: int = 0
    aborted: int = 0
    decide_ms_sum: int = 0
    decide_ms_max: int = 0
    windows: tuple[int, ...] = (0,) * len(WINDOWS)
    """A histogram of the time from a transaction's decision until all of its branches had finished.

    It holds one count of transactions for each range in `WINDOWS`: up to 10 ms, up to 100 ms and so
    on.
    """

    def to_json(self) -> list[int]:
        """Return this object as JSON-serializable data."""
        counts = (self.begun, self.committed, self.aborted)
        return [self.at_ms, *counts, self.decide_ms_sum, self.decide_ms_max, *self.windows]


@dataclass(frozen=True, slots=True, kw_only=True)
class InDoubtSummary:
    """The number of transactions in doubt (prepared but undecided), and when the oldest began."""

    count: int
    oldest_ms: int | None


@until_changed(period_ms=BUCKET_MS)
def read_rates(using: str, now_ms: int) -> tuple[RateBucket, ...]:
    """Return the transaction counts of the last complete five-second intervals, oldest first.

    An interval without a record has zero counts.
    """
    end_ms = now_ms // BUCKET_MS * BUCKET_MS
    start_ms = end_ms - HISTORY_BUCKETS * BUCKET_MS
    start = time_at(ms=start_ms)
    by_start = {
        epoch_ms(row.bucket): row
        for row in RollUp.objects.using(using).filter(bucket__gte=start).order_by("bucket")
    }
    return tuple(_rate(at_ms, by_start.get(at_ms)) for at_ms in range(start_ms, end_ms, BUCKET_MS))


def _rate(at_ms: int, row: RollUp | None) -> RateBucket:
    if row is None:
        return RateBucket(at_ms=at_ms)
    return RateBucket(
        at_ms=at_ms,
        begun=row.begun,
        committed=row.committed,
        aborted=row.aborted,
        decide_ms_sum=row.decide_ms_sum,
        decide_ms_max=row.decide_ms_max,
        windows=tuple(getattr(row, column) for column in WINDOWS),
    )
