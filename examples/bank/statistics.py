"""The results and latencies that a load has recorded."""

from collections import Counter
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from examples.bank.latencies import Latencies


class LoadResult(StrEnum):
    """The result of one transaction, as its caller saw it."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    SUBMITTED = "submitted"  # sent without waiting for the decision
    UNKNOWN = "unknown"  # sent, but the outcome was not known in time
    UNAVAILABLE = "unavailable"  # a store was unreachable; nothing was sent
    FAILED = "failed"  # any other error, which is a bug


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSample:
    """The result and latency of one transaction; `index` is its position in the load."""

    index: int
    operation: str
    gid: str | None
    result: LoadResult
    reason: str | None
    latency_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadStatistics:
    """The counts of a load over `seconds`. Latencies are measured from a transaction's due time.

    `missed` counts transactions that were skipped because every thread was busy for too long.
    """

    seconds: float
    results: Counter[LoadResult]
    reasons: Counter[str]
    missed: int
    latencies: Latencies

    @property
    def completed(self) -> int:
        return self.results.total()

    @property
    def rate(self) -> float:
        """Completed transactions per second."""
        return self.completed / self.seconds if self.seconds > 0 else 0.0

    def since(self, earlier: LoadStatistics) -> LoadStatistics:
        """Return the part of these statistics that was recorded after `earlier`."""
        return LoadStatistics(
            seconds=self.seconds - earlier.seconds,
            results=self.results - earlier.results,
            reasons=self.reasons - earlier.reasons,
            missed=self.missed - earlier.missed,
            latencies=self.latencies.since(earlier.latencies),
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the JSON form, with every result. Latencies are None if nothing was decided."""
        return {
            "seconds": round(self.seconds, 1),
            "per_second": round(self.rate, 1),
            **{result.value: self.results[result] for result in LoadResult},
            "missed": self.missed,
            "reasons": dict(self.reasons.most_common()),
            "p50_ms": self.latencies.quantile_ms(0.5),
            "p99_ms": self.latencies.quantile_ms(0.99),
        }

    def as_line(self) -> str:
        """Return a one-line summary for a terminal."""
        counts = [
            f"{self.results[result]} {result.value}"
            for result in LoadResult
            if self._is_listed(result)
        ]
        if self.missed:
            counts.append(f"{self.missed} missed")
        p50, p99 = self.latencies.quantile_ms(0.5), self.latencies.quantile_ms(0.99)
        times = "no decision" if p50 is None else f"p50 {p50} ms, p99 {p99} ms"
        return f"{self.rate:.1f}/s  {', '.join(counts)}  {times}"

    def _is_listed(self, result: LoadResult) -> bool:
        always = (LoadResult.COMMITTED, LoadResult.ABORTED, LoadResult.UNKNOWN)
        return result in always or self.results[result] > 0
