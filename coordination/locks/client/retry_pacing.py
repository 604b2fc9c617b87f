"""Chooses when a task that has found its lock busy tries again."""

import random
from functools import lru_cache

from coordination.runtime.retry import RetryPace

RETRY_DELAY_S = (1.0, 3.0)
"""Range of the random delay before a task is retried. The jitter spreads out competing tasks."""


def retry_delay_s() -> float:
    """Return the delay of a Celery task, which goes to the back of its queue."""
    return random.uniform(*RETRY_DELAY_S)  # noqa: S311


def postponement_ms(lock_name: str) -> int:
    """Return the delay of a message in one of Concord's queues."""
    return round((retry_delay_s() + _pace_of(lock_name).next_extra_s()) * 1000)


@lru_cache(maxsize=1_000)
def _pace_of(_lock_name: str) -> RetryPace:
    return RetryPace()
