"""Timeouts for asyncio that also work while freezegun stops the clock."""

import asyncio
import math
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress

from coordination.runtime import clock


def timeout(seconds: float) -> AbstractAsyncContextManager[object]:
    """Like `asyncio.timeout`, but expire after `seconds` even if a test has frozen the clock."""
    return _timeout_by_thread(seconds) if clock.is_frozen() else asyncio.timeout(seconds)


async def sleep(seconds: float) -> None:
    """Like `asyncio.sleep`, but return after `seconds` even if a test has frozen the clock."""
    await wait(asyncio.Event(), seconds)


async def wait(event: asyncio.Event, seconds: float) -> bool:
    """Wait up to `seconds` for `event`, and clear it. Return whether it was set in time.

    Unlike `timeout`, this does not cancel the task, so it also works in the clean-up of a cancelled
    task.
    """
    is_over = False

    def expire() -> None:
        nonlocal is_over
        if not is_over and not event.is_set():
            is_over = True
            event.set()

    timer = None if seconds == math.inf else _call_later(seconds, expire)
    try:
        await event.wait()
        return not is_over
    finally:
        is_over = True
        event.clear()
        if timer is not None:
            timer.cancel()


@asynccontextmanager
async def _timeout_by_thread(seconds: float) -> AsyncIterator[None]:
    async with asyncio.timeout(None) as scope:

        def expire() -> None:
            with suppress(RuntimeError):  # the block has ended
                scope.reschedule(-math.inf)

        timer = _call_later(seconds, expire)
        try:
            yield
        finally:
            timer.cancel()


def _call_later(seconds: float, call: Callable[[], None]) -> asyncio.Handle | threading.Timer:
    loop = asyncio.get_running_loop()
    if not clock.is_frozen():
        return loop.call_later(seconds, call)

    def notify_loop() -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(call)

    timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX), notify_loop)
    timer.daemon = True
    timer.start()
    return timer
