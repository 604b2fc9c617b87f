"""The only ways in which a test waits: for a condition, or for time to pass."""

import asyncio
import ctypes
import inspect
import time

#: Long enough for a busy machine. Only a failing test waits this long.
DEADLINE_S = 60
#: For a condition that the expiry of a default lease, after 30 seconds, would also make true.
BEFORE_EXPIRY_S = 20


def until(condition, what="", *, within_s=DEADLINE_S, retry_on=()):
    """Poll until `condition()` is truthy and return its value.

    `what` describes the condition if the wait fails; the default is the condition's source.
    An exception of the classes `retry_on` counts as a falsy value.
    """
    __tracebackhide__ = True
    assert within_s >= BEFORE_EXPIRY_S, "a tighter limit needs `within()`"
    started = time.monotonic()
    while True:
        # Measured first, so that a stall of this process is followed by one more attempt.
        waited_s = time.monotonic() - started
        try:
            if value := condition():
                return value
        except retry_on as error:
            value = error
        if waited_s > within_s:
            raise AssertionError(
                f"still {value!r} after {within_s:g} s: {what or _source(condition)}"
            )
        # A long wait polls less often, which leaves the processor to the work that it waits for.
        pass_time(min(0.005 + waited_s / 20, 0.25))


async def auntil(condition):
    """Like `until`, but let the event loop run, and let it cancel the wait."""
    __tracebackhide__ = True
    deadline = time.monotonic() + DEADLINE_S
    while True:
        is_late = time.monotonic() > deadline
        if value := condition():
            return value
        if is_late:
            raise AssertionError(f"still {value!r} after {DEADLINE_S} s: {_source(condition)}")
        await apass_time(0.02)


def pass_time(seconds):
    """Sleep, for example until a lease expires. To wait for a condition, use `until`."""
    time.sleep(max(0, seconds))


def hold_gil(seconds):
    """Like `pass_time`, but stall every other thread, as a long call into a C extension does."""
    ctypes.PyDLL(None).sleep(seconds)


async def apass_time(seconds):
    """Like `pass_time`, but let the event loop run."""
    await asyncio.sleep(seconds)


def _source(condition):
    try:
        return inspect.getsource(condition).strip()
    except OSError, TypeError:
        return repr(condition)
