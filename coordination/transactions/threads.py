"""Threads in which the async twins run whole calls."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from coordination.threads import Threads, abind

T = TypeVar("T")


_threads = Threads("transaction", of_each=16)


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Run a whole call in one thread, since Django's connections belong to threads."""
    bound = await abind(partial(function, *args))
    return await asyncio.get_running_loop().run_in_executor(_threads.executor("all"), bound)
