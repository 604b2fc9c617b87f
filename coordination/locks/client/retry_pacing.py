"""Chooses when a task that has found its lock busy tries again."""

import random
from functools import lru_cache
from typing import Final

from coordination.runtime import clock

RETRY_DELAY_S = (1.0, 3.0)
"""Range of the random delay before a task is retried. The jitter spreads out competing tasks."""
SPACING_S: Final = 0.05
EXTRA_S_MAX: Final = 600.0


class RetryPace:
    """Spaces out the retries for one lock. A race between threads only shortens one delay.

    A postponed message returns to its old place in the queue. Without the spacing, a thousand tasks
    of one customer would keep a worker busy with retries, and it would never reach the others.
    """

    def __init__(self) -> None:
        self._free_at = 0.0

    def next_extra_s(self) -> float:
        """Take the next free slot, and return the time until it."""
        now = clock.monotonic()
        extra_s = min(max(0.0, self._free_at - now), EXTRA_S_MAX)
        self._free_at = now + extra_s + SPACING_S
        return extra_s


def retry_delay_s() -> float:
    """Return the delay of a Celery task, which goes to the back of its queue."""
    return random.uniform(*RETRY_DELAY_S)  # noqa: S311


def postponement_ms(lock_name: str) -> int:
    """Return the delay of a message in one of Concord's queues."""
    return round((retry_delay_s() + _pace_of(lock_name).next_extra_s()) * 1000)


@lru_cache(maxsize=1_000)
def _pace_of(_lock_name: str) -> RetryPace:
    return RetryPace()
