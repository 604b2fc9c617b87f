"""The real time, even in a test that freezes or moves Python's clocks.

Concord reads the time for leases, deadlines and stored timestamps here, because they are compared
with the clocks of servers, which freezegun and time-machine cannot stop. Times that the caller
passes in or reads back use `datetime.now()` instead, and so follow the mocked clock. Examples are
the timestamps in the results of Django's tasks.
"""

import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from types import BuiltinFunctionType
from typing import Any

# freezegun replaces `time.monotonic` in every module, but leaves `clock_gettime` alone.
monotonic: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
"""A replacement for `time.monotonic` that freezegun cannot stop.

Never compare the values of the two: on macOS they read different clocks.
"""


def time_ns() -> int:
    """Return nanoseconds since the epoch."""
    # time-machine also replaces `clock_gettime`, for the wall clock only.
    if escape_hatch := _time_machine():
        return int(escape_hatch.time.time_ns())
    return time.clock_gettime_ns(time.CLOCK_REALTIME)


def time_ms() -> int:
    """Return milliseconds since the epoch."""
    return time_ns() // 1_000_000


def to_real(moment: datetime) -> datetime:
    """Convert `moment` from a test's mocked clock to real time, keeping its distance from now."""
    if not is_frozen() and not _time_machine():
        return moment
    return moment + (datetime.fromtimestamp(time_ns() / 1e9, UTC) - datetime.now(UTC))


def is_frozen() -> bool:
    """Return whether a tool such as freezegun has replaced `time.monotonic`.

    Freezing that clock also stops asyncio's timers.
    """
    return not isinstance(time.monotonic, BuiltinFunctionType)


def _time_machine() -> Any:
    """Return the time-machine library's `escape_hatch`, which reads the real clock.

    Return None unless that library is currently mocking the time.
    """
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    is_travelling = getattr(escape_hatch, "is_travelling", None)  # old releases lack both
    return escape_hatch if is_travelling and is_travelling() else None
