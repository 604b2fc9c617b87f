"""The thread pool in which the async API runs blocking calls."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from asgiref.sync import sync_to_async

from coordination.connections.django_db import tenants
from coordination.connections.thread_pools import (
    StoreThreadPools,
    abind,
    orm_thread_holds_pooled_connection,
)

T = TypeVar("T")


_threads = StoreThreadPools("transaction", max_workers=16)


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Run the blocking `function` in a thread, and return its result to async code.

    The whole call runs in one thread, because Django's connections are thread-local.
    """
    call = partial(function, *args)
    if await orm_thread_holds_pooled_connection():
        return await sync_to_async(tenants.activated(await tenants.acurrent())(call))()
    bound = await abind(call)
    return await asyncio.get_running_loop().run_in_executor(_threads.executor("all"), bound)
