"""Decides what follows a task's failed attempt, and when a delivery does not count as one."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from coordination.exceptions import HandlerCrashed, InvalidArgument
from coordination.kernel import durations
from coordination.kernel.backoff import backoff_ms
from coordination.kernel.handler_signals import POSTPONE_MS_MAX, is_rejection
from coordination.kernel.reprs import short_repr

Backoff = Callable[[int, BaseException], float | timedelta | None]
ErrorClasses = tuple[type[BaseException], ...]

ALL_ERRORS: Final[ErrorClasses] = (BaseException,)
OTHER_WORKER_WAIT_S: Final = 1_800
"""How long a task may wait for a worker that can run it, before it starts to use attempts."""
_DELAY_MIN_S: Final = 1
_DELAY_MAX_S: Final = 8
"""Short enough for the releases to count as one stall of the queue."""
OWN_DOUBLINGS: Final = 6
"""How often a task's own first delay doubles, even beyond its queue's longest delay."""
OWN_JITTER: Final = 0.1


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskPolicy:
    """The rules for a task's attempts: its own options, and its queue's for the rest."""

    max_attempts: int | None
    """None for no limit, as in a queue without a dead-letter queue."""
    backoff_ms: int
    """The first delay, which doubles up to `backoff_max_ms`."""
    backoff_max_ms: int
    has_own_backoff: bool = False
    """Whether the task has chosen `backoff_ms`. Jitter then never shortens a delay."""
    backoff_function: Backoff | None = None
    """If there is one, it replaces the doubling delays."""
    retry_on: ErrorClasses = ()
    """The errors that are retried. A crash is retried in any case."""
    is_default: bool = False
    """Whether no option says anything about retries."""
    timeout_ms: int | None = None

    def is_last(self, attempt: int) -> bool:
        """Return whether no attempt may follow the one with this number."""
        return self.max_attempts is not None and attempt >= self.max_attempts


def retry_delay_ms(
    policy: TaskPolicy, *, attempt: int, error: BaseException, uniform: float
) -> int | None:
    """Return the delay before the retry of a failed attempt, or None if the task has failed.

    `uniform` is a number in [0, 1), for jitter. Raises whatever the backoff function raises, and
    InvalidArgument if it returns no delay.
    """
    if policy.is_last(attempt) or is_rejection(error) or not _is_retried(error, policy.retry_on):
        return None
    if policy.backoff_function is not None:
        delay = policy.backoff_function(attempt, error)
        return None if delay is None else to_backoff_ms(delay, what="backoff's result", past=True)
    base_ms = policy.backoff_ms
    cap_ms = policy.backoff_max_ms
    if not policy.has_own_backoff:
        return backoff_ms(attempt, base_ms=base_ms, cap_ms=cap_ms, uniform=uniform)
    full_ms = backoff_ms(attempt, base_ms=base_ms, cap_ms=cap_ms, uniform=1)
    return min(round(full_ms * (1 + OWN_JITTER * uniform)), POSTPONE_MS_MAX)


def backoff_cap_ms(first_ms: int, *, queue_cap_ms: int) -> int:
    """Return the longest delay of a task that has chosen its first one."""
    return min(max(first_ms << OWN_DOUBLINGS, queue_cap_ms), POSTPONE_MS_MAX)


def to_backoff_ms(delay: object, *, what: str, past: bool = False) -> int:
    """Return a delay in milliseconds. Raises InvalidArgument unless every store supports it."""
    delay_ms = durations.to_ms(delay, what=what, zero=True, past=past)
    if delay_ms > POSTPONE_MS_MAX:
        raise InvalidArgument(
            f"{what} must be at most 30 days, not {short_repr(delay, 40)}. Give the seconds to "
            "wait, not a timestamp."
        )
    return delay_ms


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


def _is_retried(error: BaseException, retry_on: ErrorClasses) -> bool:
    # A crash is no error of the task: the OOM killer or a deployment may have caused it.
    if isinstance(error, (HandlerCrashed, *retry_on)):
        return True
    if isinstance(error, BaseExceptionGroup):  # as from asyncio.TaskGroup
        return all(_is_retried(member, retry_on) for member in error.exceptions)
    return False
