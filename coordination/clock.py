"""The real time, also in a test that freezes or moves Python's clocks.

Leases, deadlines and timestamps are compared with the clocks of servers, which freezegun and
time-machine cannot stop. Concord therefore reads the time here and not from `time` or `datetime`.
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
"""Return seconds on the clock of `time.monotonic`."""


def time_ns() -> int:
    """Return nanoseconds since the epoch."""
    # time-machine also replaces `clock_gettime`, for the wall clock only.
    if escape_hatch := _time_machine():
        return int(escape_hatch.time.time_ns())
    return time.clock_gettime_ns(time.CLOCK_REALTIME)


def to_real(moment: datetime) -> datetime:
    """Return the real time that is as far from now as `moment` is on the caller's clock."""
    if not is_frozen() and not _time_machine():
        return moment
    return moment + (datetime.fromtimestamp(time_ns() / 1e9, UTC) - datetime.now(UTC))


def is_frozen() -> bool:
    """Return whether `time.monotonic` is replaced, which also stops the timers of asyncio."""
    return not isinstance(time.monotonic, BuiltinFunctionType)


def _time_machine() -> Any:
    """Return time-machine's access to the real clock while it is active, else None."""
    module = sys.modules.get("time_machine")
    return module.escape_hatch if module and module.escape_hatch.is_travelling() else None
