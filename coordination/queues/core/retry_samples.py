"""Keeps a small sample of the messages that wait for a retry, spread over the time of failure.

Times are milliseconds on any one clock. Field names are stored JSON keys.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final, Self

SAMPLE_MAX: Final = 10
SPACING_MS: Final = 10_000
DISTANT_MS: Final = 30_000
"""A first failure is sampled only if its retry is further away. A nearer one shows more."""
OVERDUE_MS_MAX: Final = 120_000
"""How long after its retry was due a message stays in the sample."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AwaitedRetry:
    """A message that has failed again, or whose first retry is distant."""

    message: str
    first_ms: int
    """The earliest failure that the process knows of."""
    last_ms: int
    due_ms: int
    exception: str = ""

    def shifted(self, ms: int) -> Self:
        """Return a copy for a clock that is `ms` ahead."""
        return replace(
            self, first_ms=self.first_ms + ms, last_ms=self.last_ms + ms, due_ms=self.due_ms + ms
        )


def with_retry(sample: Sequence[AwaitedRetry], newest: AwaitedRetry) -> list[AwaitedRetry]:
    """Return the sample, in the order of `first_ms`, after adding a message that it lacks."""
    kept = [retry for retry in sample if newest.last_ms < retry.due_ms + OVERDUE_MS_MAX]
    if len(kept) >= SAMPLE_MAX:
        # Many failures in a second must not displace the evidence that the failures last.
        crowded = (b for a, b in pairwise(kept) if b.first_ms - a.first_ms < SPACING_MS)
        kept.remove(next(crowded, kept[0]))
    return sorted([*kept, newest], key=lambda retry: retry.first_ms)
