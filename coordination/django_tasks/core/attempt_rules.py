"""Decides when a delivery of a task does not count as an attempt."""

from typing import Final

OTHER_WORKER_WAIT_S: Final = 1_800
"""How long a task may wait for a worker that can run it, before it starts to use attempts."""
_DELAY_MIN_S: Final = 1
_DELAY_MAX_S: Final = 8
"""Short enough for the releases to count as one stall of the queue."""


def other_worker_delay_ms(overdue_s: float) -> int | None:
    """Return how long to postpone a task that this worker cannot run, or None to use an attempt."""
    if overdue_s >= OTHER_WORKER_WAIT_S:
        return None
    return round(1000 * min(max(overdue_s / 4, _DELAY_MIN_S), _DELAY_MAX_S))


def was_released(*, earlier_receipt: str, receipt: str, was_last: bool) -> bool:
    """Return whether the earlier delivery was put back, rather than lost with its worker.

    A receipt starts with its attempt's number. That repeats after a release, and after a redrive,
    which follows a last attempt.
    """
    return not was_last and earlier_receipt.partition(".")[0] == receipt.partition(".")[0]
