"""Run blocking queries from the feed's event loop in a thread pool.

Channels' single thread-sensitive executor is avoided, so that a slow filter cannot delay the
session check. Database connections are closed after each query, because no request cycle closes
them in these threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from django.db import connections

_Parameters = ParamSpec("_Parameters")
_Result = TypeVar("_Result")


async def run_query(
    query: Callable[_Parameters, _Result], *args: _Parameters.args, **kwargs: _Parameters.kwargs
) -> _Result:
    """Run `query` in a thread and return its result."""

    def run() -> _Result:
        try:
            return query(*args, **kwargs)
        finally:
            connections.close_all()

    return await asyncio.to_thread(run)
