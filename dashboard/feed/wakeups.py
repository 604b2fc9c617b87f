"""The wait between two passes of the feed's loops."""

from __future__ import annotations

import asyncio
from contextlib import suppress


async def wait_for_wakeup(event: asyncio.Event, timeout_s: float) -> bool:
    """Wait until `event` is set or the time is up. Clear it, and return whether it was set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    was_set = event.is_set()
    event.clear()
    return was_set
