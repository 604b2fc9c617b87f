"""Run blocking queries from the feed's event loop in a thread pool.

Channels' single thread-sensitive executor is avoided, so that a slow filter cannot delay the
session check.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from coordination.connections.shared_connections import close_idle

from ..kept_connections import kept_connections

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")


async def run_query(
    query: Callable[_Parameters, _Result], *args: _Parameters.args, **kwargs: _Parameters.kwargs
) -> _Result:
    """Run `query` in a thread and return its result."""
    is_cancelled = False

    def run() -> _Result:
        try:
            with kept_connections():
                return query(*args, **kwargs)
        finally:
            if is_cancelled:  # the hub has stopped, and could not close a connection in use
                close_idle()

    try:
        return await asyncio.to_thread(run)
    except asyncio.CancelledError:
        is_cancelled = True
        raise
