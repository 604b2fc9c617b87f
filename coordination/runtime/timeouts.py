"""Versions of `asyncio.timeout` and `asyncio.sleep` that work while freezegun stops the clock."""

import asyncio
import math
import threading
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress

from coordination.runtime import clock


def timeout(seconds: float) -> AbstractAsyncContextManager[object]:
    """Like `asyncio.timeout`, but expire after `seconds` even if a test has frozen the clock."""
    return _timeout_by_thread(seconds) if clock.is_frozen() else asyncio.timeout(seconds)


async def sleep(seconds: float) -> None:
    """Like `asyncio.sleep`, but return after `seconds` even if a test has frozen the clock."""
    with suppress(TimeoutError):
        async with timeout(seconds):
            await asyncio.get_running_loop().create_future()


@asynccontextmanager
async def _timeout_by_thread(seconds: float) -> AsyncIterator[None]:
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as scope:

        def expire() -> None:
            with suppress(RuntimeError):  # the block has ended
                scope.reschedule(-math.inf)

        def notify_loop() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(expire)

        timer = threading.Timer(min(seconds, threading.TIMEOUT_MAX), notify_loop)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
