"""Interleaved measurement: in each cycle, every case runs one short chunk in random order.

On a shared machine, the speed of a loop can change by a factor of two within a second. Within one
cycle all cases see nearly the same machine, so results are reported as ratios per cycle.
"""

import random
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class Chunk:
    """One short run of one case. Times are in seconds."""

    latencies: tuple[float, ...]
    """The latency of each operation."""
    elapsed: float
    """The time from the first call until all effects of the calls are applied."""
    cpu: float
    """User and system time of the calling process."""
    violations: int = 0
    """How often the case violated its guarantee."""
    each: int = 1
    """The number of operations that one latency covers."""

    @property
    def operations(self) -> int:
        return len(self.latencies) * self.each

    @property
    def per_operation(self) -> float:
        return self.elapsed / self.operations


class CaseFailed(Exception):
    """A case could not run. The benchmark continues without it."""


class Case(Protocol):
    """Something to measure."""

    name: str
    chunk_s: float

    def run(self, seconds: float) -> Chunk:
        """Run for about `seconds`, and at least one operation. Raises CaseFailed."""

    def repeat(self, operations: int) -> int:
        """Run at least `operations`, split evenly between threads, and return how many ran."""


@dataclass(slots=True)
class Series:
    """The chunks of one case, one per cycle."""

    name: str
    chunks: list[Chunk] = field(default_factory=list)

    @property
    def per_operation_us(self) -> float:
        return 1e6 * statistics.median(chunk.per_operation for chunk in self.chunks)

    @property
    def cpu_us(self) -> float:
        return 1e6 * statistics.median(chunk.cpu / chunk.operations for chunk in self.chunks)

    @property
    def operations(self) -> int:
        return sum(chunk.operations for chunk in self.chunks)

    @property
    def violations(self) -> int:
        return sum(chunk.violations for chunk in self.chunks)

    def percentile_us(self, percent: int) -> float:
        """Return a percentile of the latencies of all chunks."""
        ordered = sorted(each for chunk in self.chunks for each in chunk.latencies)
        return 1e6 * ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]

    def speed_against(self, other: Series) -> float:
        """Return how many times faster than `other` this case is, as the median over the cycles."""
        return statistics.median(self._speeds(other))

    def spread_against(self, other: Series) -> tuple[float, float]:
        """Return the lower and upper quartiles of the speed ratio."""
        low, _, high = statistics.quantiles(self._speeds(other), n=4, method="inclusive")
        return low, high

    def _speeds(self, other: Series) -> list[float]:
        pairs = zip(self.chunks, other.chunks, strict=True)
        return [base.per_operation / own.per_operation for own, base in pairs]


WARM_UP_CYCLES, MIN_CYCLES = 2, 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """The series of the successful cases by name, and the errors of the others."""

    series: dict[str, Series]
    failures: list[str]


def interleave(
    cases: Sequence[Case], *, seconds: float, warm_up: int = WARM_UP_CYCLES
) -> Measurement:
    """Run cycles of one chunk per case for `seconds`, discarding the first `warm_up` cycles."""
    series = {case.name: Series(case.name) for case in cases}
    failures: list[str] = []
    due = time.monotonic() + seconds
    cycle = 0
    while cycle < warm_up + MIN_CYCLES or time.monotonic() < due:
        for case in random.sample(cases, len(cases)):
            if case.name not in series:
                continue
            try:
                chunk = case.run(case.chunk_s)
            except CaseFailed as error:
                failures.append(f"{case.name}: {error}")
                del series[case.name]
            else:
                if cycle >= warm_up:
                    series[case.name].chunks.append(chunk)
        cycle += 1
    return Measurement(series=series, failures=failures)
