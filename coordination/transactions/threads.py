"""Threads in which the async twins run whole calls."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Any, TypeVar

from coordination.threads import abind

T = TypeVar("T")


@cache
def _threads() -> ThreadPoolExecutor:
    return ThreadPoolExecutor(max_workers=16, thread_name_prefix="concord-transaction")


os.register_at_fork(after_in_child=_threads.cache_clear)


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Run a whole call in one thread, since Django's connections belong to threads."""
    bound = await abind(partial(function, *args))
    return await asyncio.get_running_loop().run_in_executor(_threads(), bound)
