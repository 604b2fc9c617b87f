"""Statistics of several processes that contended for one lock."""

import itertools
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from bench.harness.chunks import Chunk, Series
from bench.harness.fairness import jain

Record = tuple[float, float, float]
"""When the lock was requested, acquired and released, on the shared monotonic clock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contest(Chunk):
    """One chunk of all contenders. `latencies` are waits, including those that outlasted it."""

    grants: tuple[int, ...]
    """The number of grants that each contender received during the chunk."""
    hand_offs: tuple[float, ...]
    """The seconds from each release to the next acquisition."""
    same_again: float
    """The share of hand-offs in which the same process acquired the lock again."""

    @property
    def per_second(self) -> float:
        return sum(self.grants) / self.elapsed

    @property
    def per_operation(self) -> float:
        """The seconds between grants. Waits that outlasted the chunk do not count."""
        return self.elapsed / max(1, sum(self.grants))

    @property
    def fairness(self) -> float:
        """Jain's fairness index of the grants."""
        return jain(self.grants)

    def wait_ms(self, percent: int) -> float:
        return 1e3 * _percentile(self.latencies, percent)

    def hand_off_us(self, percent: int) -> float:
        return 1e6 * _percentile(self.hand_offs, percent)

    @property
    def cpu_per_grant_us(self) -> float:
        return 1e6 * self.cpu / max(1, sum(self.grants))


def summarize(
    records: Sequence[Sequence[Record]], *, due: float, seconds: float, cpu: float, met: int
) -> Contest:
    """Combine the contenders' records. `met` counts the times that two held the lock at once."""
    order = sorted(
        (acquired, released, contender)
        for contender, own in enumerate(records)
        for _, acquired, released in own
    )
    following = list(itertools.pairwise(order))
    return Contest(
        latencies=tuple(acquired - requested for own in records for requested, acquired, _ in own),
        elapsed=seconds,
        cpu=cpu,
        violations=met,
        grants=tuple(sum(acquired < due for _, acquired, _ in own) for own in records),
        hand_offs=tuple(later[0] - earlier[1] for earlier, later in following),
        same_again=statistics.fmean(earlier[2] == later[2] for earlier, later in following)
        if following
        else 0.0,
    )


def contests(series: Series) -> list[Contest]:
    """Return the chunks of a series with their precise type."""
    return [chunk for chunk in series.chunks if isinstance(chunk, Contest)]


def median(series: Series, figure: Callable[[Contest], float]) -> float:
    """Return the median of a figure over the cycles."""
    return statistics.median(figure(each) for each in contests(series))


def _percentile(values: Iterable[float], percent: int) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)] if ordered else 0.0
