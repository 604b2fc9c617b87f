"""The real time, also in a test that freezes or moves Python's clocks.

Leases, deadlines and timestamps are compared with the clocks of servers, which freezegun and
time-machine cannot stop. Concord therefore reads the time here and not from `time` or `datetime`.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

# freezegun replaces `time.monotonic` in every module, but leaves `clock_gettime` alone.
monotonic: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
"""Return seconds on the clock of `time.monotonic`."""


def time_ns() -> int:
    """Return nanoseconds since the epoch."""
    # time-machine also replaces `clock_gettime`, for the wall clock only.
    time_machine = sys.modules.get("time_machine")
    if time_machine is not None and time_machine.escape_hatch.is_travelling():
        return int(time_machine.escape_hatch.time.time_ns())
    return time.clock_gettime_ns(time.CLOCK_REALTIME)
