"""`Postpone` and `Reject`: the exceptions with which a task or a handler settles its message.

They are not `CoordinationError`s, so that `except CoordinationError` lets them pass.
"""

from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.kernel.durations import Seconds, to_ms
from coordination.kernel.reprs import short_repr

POSTPONE_MS_MAX = 30 * 86_400_000
"""Every store can delay a message for this long."""


class Postpone(Exception):
    """Raise this in a task or a handler to run it again after `delay`, without using an attempt."""

    def __init__(self, delay: Seconds) -> None:
        """Raises InvalidArgument unless `delay` is seconds or a timedelta, of at most 30 days.

        A negative delay, as until a time that has just passed, counts as 0.
        """
        super().__init__(delay)
        delay_ms = to_ms(delay, what="Postpone's delay", zero=True, past=True)
        if delay_ms > POSTPONE_MS_MAX:
            raise InvalidArgument(
                f"Postpone's delay must be at most 30 days, not {short_repr(delay, 40)}. Pass the "
                "seconds to wait, not a timestamp."
            )
        self.delay = delay_ms / 1000
        """The delay in seconds."""

    def __str__(self) -> str:
        return f"postponed for {self.delay:g} s"


class Reject(Exception):
    """Raise this in a task or a handler to fail it at once, without further attempts."""

    def __init__(self, reason: object = "") -> None:
        """`reason`, usually a text or an exception, is saved with the dead letter."""
        self.reason = str(reason)
        """The reason as text."""
        super().__init__(self.reason)


def requested_delay_ms(error: BaseException) -> int | None:
    """Return the delay if `error` postpones the message of the handler that raises it."""
    if isinstance(error, Postpone):
        return round(error.delay * 1000)
    if isinstance(error, LockTimeout):
        return error._postpone_ms
    if isinstance(error, BaseExceptionGroup):  # as from asyncio.TaskGroup
        delays = [requested_delay_ms(member) for member in error.exceptions]
        if None not in delays:
            return max(delay or 0 for delay in delays)
    return None


def is_rejection(error: BaseException) -> bool:
    """Return whether `error` is a `Reject`, or an exception group that has one."""
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(Reject) is not None
    return isinstance(error, Reject)
