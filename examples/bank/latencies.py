"""A latency histogram of bounded size."""

import math
from collections import Counter
from dataclasses import dataclass, field

_STEP = 1.05
"""The ratio between consecutive bucket bounds, so quantiles are at most 5 % too high."""


@dataclass(slots=True)
class Latencies:
    """Durations in milliseconds, counted in buckets that widen by 5 %."""

    buckets: Counter[int] = field(default_factory=Counter)

    def add(self, duration_ms: float) -> None:
        """Record one duration. Durations below 0.1 ms count as 0.1 ms."""
        self.buckets[math.ceil(math.log(max(duration_ms, 0.1), _STEP))] += 1

    def copy(self) -> Latencies:
        """Return an independent copy."""
        return Latencies(self.buckets.copy())

    def since(self, earlier: Latencies) -> Latencies:
        """Return the durations recorded since `earlier` was copied from this histogram."""
        return Latencies(self.buckets - earlier.buckets)

    def quantile_ms(self, share: float) -> float | None:
        """Return the upper bound of the bucket that holds the quantile `share`, or None if
        empty.
        """
        remaining = share * self.buckets.total()
        for bucket in sorted(self.buckets):
            remaining -= self.buckets[bucket]
            if remaining <= 0:
                return round(_STEP**bucket, 1)
        return None
