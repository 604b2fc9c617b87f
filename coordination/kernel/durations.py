"""Converts the durations of the public API to the integer milliseconds that Concord uses."""

import re
from datetime import timedelta

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

Seconds = float | str | timedelta
"""A duration in the public API: a number of seconds, also as a string, or a timedelta."""

DURATION_MS_MAX = 2**53 - 1
_NUMBER = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")


def to_ms(duration: object, *, what: str, zero: bool = False, past: bool = False) -> int:
    """Return a duration in whole milliseconds. A positive duration is never rounded down to 0.

    Args:
        duration: seconds (an int, a float or a string such as "0.5") or a timedelta.
        what: the argument's name, for the error message.
        zero: whether 0 is allowed.
        past: whether a negative duration is allowed, and counts as 0.

    Raises:
        InvalidArgument: the duration has another type, is NaN, infinite, negative or too long, or
            is 0 where that is not allowed.
    """
    if isinstance(duration, timedelta):
        seconds: float = duration.total_seconds()
    elif isinstance(duration, int | float) and not isinstance(duration, bool):
        seconds = duration
    elif isinstance(duration, str) and _NUMBER.fullmatch(duration.strip()):
        seconds = float(duration.strip())
    else:
        raise InvalidArgument(
            f"{what} must be seconds or a timedelta, "
            f"not {type(duration).__name__}: {short_repr(duration, 40)}."
        )
    # This form also rejects NaN, and never converts an int that is too large for a float.
    if not abs(seconds) <= DURATION_MS_MAX // 1000:
        raise InvalidArgument(
            f"{what} must be a finite number of seconds, not {short_repr(duration, 40)}."
        )
    if (seconds < 0 and not past) or (seconds == 0 and not zero):
        least = "0 or more" if zero else "more than 0"
        raise InvalidArgument(f"{what} must be {least} seconds, not {duration!r}.")
    return max(1, round(seconds * 1000)) if seconds > 0 else 0
