"""Lets a coroutine send commands that block on the server, such as the feed's XREAD."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any

from coordination.connections.redis.store import Argument, RedisStore


class ThreadedRedis:
    """Runs a store's commands one at a time in a thread of its own, so they hold up no others."""

    def __init__(self, store: RedisStore) -> None:
        self._store = store
        self._thread: ThreadPoolExecutor | None = None

    async def call(self, *command: Argument, block_ms: int = 0) -> Any:
        """Like `RedisStore.blocking`. A cancelled call keeps the thread until its deadline."""
        self._thread = self._thread or ThreadPoolExecutor(1, "concord-feed-redis")
        call = partial(copy_context().run, self._store.blocking, *command, block_ms=block_ms)
        return await asyncio.get_running_loop().run_in_executor(self._thread, call)

    async def aclose(self) -> None:
        """Let the thread end after its current call. The next call starts a new one."""
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.shutdown(wait=False, cancel_futures=True)
