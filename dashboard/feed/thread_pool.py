"""Run blocking queries from the feed's event loop in threads.

Each kind of query has its own small pool. Slow filters of one list therefore delay neither another
list nor the session check, and cannot use up the database's connections.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from typing import Final

from coordination.connections.shared_connections import close_idle
from coordination.connections.thread_pools import StoreThreadPools

from ..kept_connections import kept_connections
from ..limits import QUERY_THREADS

_POOLS: Final = StoreThreadPools("feed", max_workers=QUERY_THREADS)


async def run_query[**Parameters, Result](
    pool: str,
    query: Callable[Parameters, Result],
    *args: Parameters.args,
    **kwargs: Parameters.kwargs,
) -> Result:
    """Run `query` in a thread of the named pool, and return its result.

    A cancelled caller does not wait for the thread, which ends by the deadline of its statement.
    """
    is_cancelled = False

    def run() -> Result:
        try:
            with kept_connections():
                return query(*args, **kwargs)
        finally:
            if is_cancelled:  # a hub that has stopped could not close a connection in use
                close_idle()

    try:
        return await asyncio.wrap_future(_POOLS.executor(pool).submit(copy_context().run, run))
    except asyncio.CancelledError:
        is_cancelled = True
        raise
