"""Helps async code choose the thread for ORM calls, as Django's connections are per thread."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from asgiref.sync import SyncToAsync


def is_in_request() -> bool:
    """Return whether this coroutine serves an ASGI request.

    Django gives each such request its own thread for ORM calls.
    """
    return SyncToAsync.thread_sensitive_context.get(None) is not None


def blocks_orm_thread() -> bool:
    """Return whether this event loop was started from code running under `sync_to_async`.

    That code occupies the thread for ORM calls, so another `sync_to_async` call would deadlock.
    """
    outer = getattr(SyncToAsync.threadlocal, "main_event_loop", None)
    return outer is not None and outer is not asyncio.get_running_loop() and outer.is_running()


@contextmanager
def outside_event_loop() -> Iterator[None]:
    """Hide the running event loop, so that Django allows sync calls. The block must not await."""
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
