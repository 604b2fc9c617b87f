"""Retry delays with backoff, and the single retry of an idempotent call whose reply was lost."""

from collections.abc import Callable
from random import random

from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.kernel.backoff import backoff_ms
from coordination.runtime import clock


def pause_ms(failures: int, *, base_ms: int, cap_ms: int) -> int:
    """Return the milliseconds to wait before a retry, after `failures` consecutive failures.

    The delay has random jitter, to spread out the retries.
    """
    # The randomness has no security role.
    return backoff_ms(failures, base_ms=base_ms, cap_ms=cap_ms, uniform=random())  # noqa: S311


class RetryBackoff:
    """Tracks when to retry an unreachable store. The delay doubles with each failure."""

    def __init__(self, first_s: float = 0.5, longest_s: float = 5.0) -> None:
        self._first_s, self._longest_s = first_s, longest_s
        self._next_s = first_s
        self._until = 0.0

    @property
    def is_active(self) -> bool:
        """Whether it is still too early to retry."""
        return clock.monotonic() < self._until

    def begin(self) -> None:
        """Start a backoff period after a failure, and double the next period up to the maximum."""
        self._until = clock.monotonic() + self._next_s
        self._next_s = min(self._next_s * 2, self._longest_s)

    def reset(self) -> None:
        """Return to the shortest delay, after a success."""
        self._next_s = self._first_s


class RetryPace:
    """Spaces out messages that wait for one thing. A race between threads shortens one delay.

    Without the spacing, a thousand tasks of one customer would keep a worker busy with retries.
    """

    SPACING_S = 0.05
    EXTRA_S_MAX = 600.0

    def __init__(self) -> None:
        self._free_at = 0.0

    def next_extra_s(self) -> float:
        """Take the next free slot, and return the time until it."""
        now = clock.monotonic()
        extra_s = min(max(0.0, self._free_at - now), self.EXTRA_S_MAX)
        self._free_at = now + extra_s + self.SPACING_S
        return extra_s


def retry_if_unknown[T](call: Callable[[int], T], *, deadline_ms: int) -> T:
    """Run an idempotent `call(deadline_ms)`, and retry it once if its outcome is unknown.

    The call must be safe to repeat, for example because it carries an operation id for which the
    store returns the first attempt's result. Both attempts share `deadline_ms`. Raises
    OutcomeUnknown if no time is left, or if the retry also gets no reply or cannot reach the store.
    Other errors propagate. A call that failed midway is not retried, because the store may have
    applied it without saving its result.
    """
    deadline = clock.monotonic() + deadline_ms / 1000
    try:
        return call(deadline_ms)
    except OutcomeUnknown as unknown:
        left_ms = int((deadline - clock.monotonic()) * 1000)
        if left_ms <= 0 or unknown.failed_midway:
            raise
        try:
            return call(left_ms)
        except StoreUnavailable as retry_error:
            # the retry was not applied, but the first call may have been
            raise unknown from retry_error
