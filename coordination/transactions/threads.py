"""Threads in which the async twins run whole calls."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from asgiref.sync import sync_to_async

from coordination.connections import tenants
from coordination.threads import Threads, abind, orm_thread_holds_pooled_connection

T = TypeVar("T")


_threads = Threads("transaction", of_each=16)


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Run a whole call in one thread, since Django's connections belong to threads."""
    call = partial(function, *args)
    if await orm_thread_holds_pooled_connection():
        return await sync_to_async(tenants.activated(await tenants.acurrent())(call))()
    bound = await abind(call)
    return await asyncio.get_running_loop().run_in_executor(_threads.executor("all"), bound)
