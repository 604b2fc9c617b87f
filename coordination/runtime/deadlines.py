"""One deadline for a call that takes several steps, possibly on several servers.

The call sets its deadline with `run`. Each step keeps its own time limit, and the code that waits
for a server shortens that limit with `cap` or `cap_ms`.

These are functions instead of context managers because a signal handler can raise on entry to
`__exit__`. The thread would then keep an expired deadline, and all its later calls would fail.
"""

import math
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass

from coordination.runtime import clock

CLEANUP_S = 1.5
"""Seconds that all clean-up of a call may take after its deadline. The manual promises two."""
LEAST_WAIT_S = 0.3
"""How long a server gets for each reply under `run_excusing_stalls`."""


@dataclass(slots=True)
class _Deadline:
    at: float
    """In monotonic seconds."""
    cleanup_at: float | None = None
    """When clean-up must end. The first clean-up step sets it."""


_NONE = _Deadline(math.inf, math.inf)
_current: ContextVar[_Deadline] = ContextVar("coordination_deadline", default=_NONE)
_excuses_stalls: ContextVar[bool] = ContextVar("coordination_excuses_stalls", default=False)


def run[T](call: Callable[[], T], *, until: float) -> T:
    """Run `call` with the monotonic time `until` as its deadline, unless an earlier one applies."""
    return _run(call, _Deadline(until)) if until < _current.get().at else call()


def run_cleanup[T](call: Callable[[], T]) -> T:
    """Run `call` with `CLEANUP_S` more time. All clean-up steps of one call share that time.

    It counts from the deadline, or from the first such step if the process was stalled past it.
    """
    deadline = _current.get()
    if deadline.cleanup_at is None:
        deadline.cleanup_at = max(deadline.at, clock.monotonic()) + CLEANUP_S
    return _run(call, _Deadline(deadline.cleanup_at, deadline.cleanup_at))


def run_unlimited[T](call: Callable[[], T]) -> T:
    """Run `call` without the current deadline, because it is not a step of the current call."""
    return _run(call, _NONE)


def run_project_code[T](call: Callable[[], T]) -> T:
    """Run a project's code, which no deadline can interrupt, as a step of the current call.

    If the code returns after the deadline, the rest of the call is its clean-up, which starts then.
    That also holds during clean-up, or the code's transaction could neither commit nor roll back.
    The caller must therefore limit how much code it starts after the deadline.
    """
    deadline = _current.get()
    try:
        return run_unlimited(call)
    finally:
        if (now := clock.monotonic()) > deadline.at:
            deadline.at = deadline.cleanup_at = now + CLEANUP_S


def run_excusing_stalls[T](call: Callable[[], T]) -> T:
    """Run a call that gets or keeps a lease, and give the server `LEAST_WAIT_S` for each reply.

    The thread may spend the whole deadline waiting for the GIL, which is no fault of the server.
    """
    previous = _excuses_stalls.get()
    try:
        _excuses_stalls.set(True)
        return call()
    finally:
        _excuses_stalls.set(previous)


def least_wait_s() -> float:
    """Return how long the current call waits for a reply, even if its deadline has passed."""
    return LEAST_WAIT_S if _excuses_stalls.get() else 0.0


def is_over() -> bool:
    """Return whether the current call has no time left."""
    at = _current.get().at
    return at != math.inf and at - clock.monotonic() < 0.001


def cap(until: float) -> float:
    """Return the monotonic time `until`, or the current call's deadline if that is earlier."""
    at = _current.get().at
    return at if at < until else until  # noqa: FURB136 - min() is slower, and every request comes here


def cap_ms(limit_ms: int) -> int:
    """Return `limit_ms`, or the time that the current call has left if that is less. At least 0."""
    at = _current.get().at
    if at == math.inf:
        return limit_ms
    return max(0, min(limit_ms, int((at - clock.monotonic()) * 1000)))


def _run[T](call: Callable[[], T], deadline: _Deadline) -> T:
    previous = _current.get()
    try:
        _current.set(deadline)
        return call()
    finally:
        _current.set(previous)
