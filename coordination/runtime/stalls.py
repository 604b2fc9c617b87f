"""Lets the threads that keep leases alive finish their calls while other code hogs the GIL.

Beside long calls into C, a thread gets the GIL once between two calls, and can lose it with each
system call. A renewal would take as long as ten such calls. After a thread has noticed a stall, the
project's threads therefore wait at their next function call until Concord's calls have ended.
"""

import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import CodeType

from coordination.runtime import clock, deadlines, threads

STALL_S = 0.3
"""A thread that wakes up later than this has been waiting for the GIL, or was frozen."""
MAX_PAUSE_S = 0.5
"""The longest that other threads wait after one stall, as when a store does not respond."""
LINGER_S = 0.005
"""They also wait this long after a call, so that a report can lead to a renewal."""
POLL_S = 0.001

_TOOL, _TOOL_NAME = 4, "concord"
"""Python reserves the ids 0, 1, 2 and 5 of `sys.monitoring`."""
_PACKAGE = str(Path(__file__).parents[1])


class _Priority:
    """The state has no mutex, because a signal handler can raise in a waiting thread."""

    def __init__(self) -> None:
        self.until = 0.0
        self.calls: set[object] = set()
        self.last_call_ended_at = 0.0

    @property
    def is_active(self) -> bool:
        now = clock.monotonic()
        return now < self.until and (bool(self.calls) or now < self.last_call_ended_at + LINGER_S)


_priority = _Priority()


def note_wake_up(planned_at: float) -> None:
    """Note that a background thread runs again, which it had planned for this monotonic time."""
    now = clock.monotonic()
    if now - planned_at > STALL_S and not threads.uses_greenlets():
        _priority.until = now + MAX_PAUSE_S


def run_first[T](call: Callable[[], T]) -> T:
    """Run a call that keeps leases alive. After a stall, the project's threads wait for it."""
    if clock.monotonic() >= _priority.until or not _claim_tool():
        return deadlines.run_excusing_stalls(call)
    try:
        _priority.calls.add(call)
        sys.monitoring.set_events(_TOOL, sys.monitoring.events.CALL)
        return deadlines.run_excusing_stalls(call)
    finally:
        _priority.last_call_ended_at = clock.monotonic()
        _priority.calls.discard(call)


def _claim_tool() -> bool:
    if sys.monitoring.get_tool(_TOOL) is None:
        with suppress(ValueError):  # Another thread was first.
            sys.monitoring.use_tool_id(_TOOL, _TOOL_NAME)
            sys.monitoring.register_callback(_TOOL, sys.monitoring.events.CALL, _before_call)
    return sys.monitoring.get_tool(_TOOL) == _TOOL_NAME


def _before_call(code: CodeType, *_: object) -> None:
    # Concord's own code may hold a mutex or a connection that the calls need.
    is_own = code.co_filename.startswith(_PACKAGE) or deadlines.least_wait_s()
    if is_own or threading.current_thread().name.startswith("concord-"):
        return
    while _priority.is_active:
        time.sleep(POLL_S)
    sys.monitoring.set_events(_TOOL, sys.monitoring.events.NO_EVENTS)
