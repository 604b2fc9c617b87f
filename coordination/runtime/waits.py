"""The time limits of a call that waits, such as `acquire(wait=5)`, and of leaving that wait early.

The store gets its whole deadline from the start of the call. Beyond that, no request outlasts the
wait by more than `CLEANUP_S`.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines

CLEANUP_MS = int(deadlines.CLEANUP_S * 1000)
LAST_TRY_MS = 250
"""The deadline of clean-up on a store that has just failed, or has used up the call's time."""


class TimedWait:
    """One call's wait, from which each request to the store gets its deadline."""

    __slots__ = ("_started_at", "until")

    def __init__(self, wait_s: float | None) -> None:
        """Start a wait of `wait_s` seconds, or an endless one for None."""
        self._started_at = clock.monotonic()
        self.until = math.inf if wait_s is None else self._started_at + wait_s

    def request_ms(self, deadline_ms: int, *, at_least_ms: int = CLEANUP_MS) -> int:
        """Return the deadline of a request sent now, to a store whose deadline is `deadline_ms`.

        `at_least_ms` applies if the call's time is used up, as after the process was stalled.
        """
        ends_at = max(self._started_at + deadline_ms / 1000, self.until + deadlines.CLEANUP_S)
        return int(min(deadline_ms, max(at_least_ms, (ends_at - clock.monotonic()) * 1000)))


def cleanup_ms(cause: BaseException | None) -> int:
    """Return the deadline of the clean-up after `cause` has ended a call."""
    return LAST_TRY_MS if isinstance(cause, StoreUnavailable | OutcomeUnknown) else CLEANUP_MS


def clean_up_if_interrupted(error: BaseException, clean_up: Callable[[], object]) -> None:
    """Run `clean_up` if `error` is not Concord's own, but came from a signal handler, for example.

    Call this in `except BaseException`. A wrapper around the interrupted code would not do, because
    a signal handler can also raise on entry to the wrapper. Store errors are ignored.
    """
    if not isinstance(error, CoordinationError):
        until = clock.monotonic() + deadlines.CLEANUP_S
        with suppress(CoordinationError):
            deadlines.run_cleanup(partial(deadlines.run, clean_up, until=until))
