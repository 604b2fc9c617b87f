"""Implements Django's async cache methods, such as `aget`, for Concord's cache backends.

A hit in this process's memory returns at once. Other calls run in a thread pool.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT

from coordination.caches.client.get_or_set import GetOrSetSteps, arun_steps
from coordination.caches.client.keys import KeyedCache
from coordination.caches.client.querysets import evaluate_querysets
from coordination.caches.client.serialization import is_unreadable
from coordination.caches.core.types import CacheEntry
from coordination.caches.stores.redis.store import PAGE
from coordination.connections.thread_pools import StoreThreadPools, run_in_orm_thread
from coordination.kernel.iterables import list_of

THREADS = 32
"""The maximum number of concurrent async calls per cache."""

_threads = StoreThreadPools("cache", max_workers=THREADS, needs_tenant=True)


class AsyncCacheMethods(KeyedCache):
    """Async versions of the cache methods, each of which delegates to the sync implementation.

    Django's default async methods are not all atomic: `aincr`, for example, reads the value and
    then writes it.
    """

    def get_entry(self, key: Any, version: int | None = None) -> CacheEntry | None:
        """Return the value with its version, age and staleness bound, or None on a miss.

        `CoherentCache` implements this method.
        """
        raise NotImplementedError

    def get_or_set_steps(
        self, key: Any, timeout: float | None, version: int | None
    ) -> GetOrSetSteps:
        """Return the logic of `get_or_set` as a generator that yields each blocking step.

        `CoherentCache` implements this method.
        """
        raise NotImplementedError

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Async version of `get_many`."""
        key_list = list_of(keys, what="keys")
        return await self._with_keys(key_list, version, lambda: self.get_many(key_list, version))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        """Async version of `has_key`."""
        try:
            return await super().ahas_key(key, version)
        except Exception as error:
            if not is_unreadable(error):
                raise
            return True

    async def aset(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """Async version of `set`."""
        await evaluate_querysets([value])
        return await self._with_keys([key], version, lambda: self.set(key, value, timeout, version))

    async def aadd(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Async version of `add`."""
        await evaluate_querysets([value])
        return await self._with_keys([key], version, lambda: self.add(key, value, timeout, version))

    async def aget_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """Async version of `get_or_set`. `default` may be a coroutine function."""
        if not callable(default):
            try:
                return await super().aget_or_set(key, default, timeout, version)
            except Exception as error:
                if not is_unreadable(error):
                    raise
            default = partial(lambda value: value, default)  # the steps replace the old value
        if self._has_fixed_keys:
            steps = self.get_or_set_steps(key, timeout, version)
        else:
            with self._pin_names([key], version, await self._make_names([key], version)):
                steps = self.get_or_set_steps(key, timeout, version)
        run_cleanup = partial(_threads.run, store=self.tiers.values, is_cleanup=True)
        return await arun_steps(steps, default, self.in_thread, run_cleanup)

    async def aset_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        """Async version of `set_many`."""
        await evaluate_querysets(data.values())
        return await self._with_keys(
            list(data), version, lambda: self.set_many(data, timeout, version)
        )

    async def adelete(self, key: Any, version: int | None = None) -> bool:
        """Async version of `delete`."""
        return await self._with_keys([key], version, lambda: self.delete(key, version))

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> Any:
        """Async version of `delete_many`."""
        key_list = list_of(keys, what="keys")
        return await self._with_keys(key_list, version, lambda: self.delete_many(key_list, version))

    async def atouch(
        self,
        key: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Async version of `touch`."""
        return await self._with_keys([key], version, lambda: self.touch(key, timeout, version))

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Async version of `incr`. Unlike Django's default implementation, this is atomic."""
        return await self._with_keys([key], version, lambda: self.incr(key, delta, version))

    async def adecr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Async version of `decr`."""
        return await self._with_keys([key], version, lambda: self.decr(key, delta, version))

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Async version of `incr_version`. Unlike Django 5.2's default, this keeps the expiry."""
        # In the request's thread, where a KEY_FUNCTION finds the tenant for both versions.
        return await run_in_orm_thread(lambda: self.incr_version(key, delta, version))

    async def aclear(self) -> None:
        """Async version of `clear`."""
        await self.in_thread(self.clear)

    async def aget_entry(self, key: Any, version: int | None = None) -> CacheEntry | None:
        """Async version of `get_entry`: return the value with its metadata, or None on a miss."""
        return await self._with_keys([key], version, lambda: self.get_entry(key, version))

    async def in_thread[T](self, call: Callable[[], T], *, calls: int = 1) -> T:
        """Run `call` in a thread pool and await its result.

        `calls` is the maximum number of Redis round trips that `call` makes. The time limit for
        `call` grows with that number.
        """
        return await _threads.run(call, store=self.tiers.values, calls=calls)

    async def _with_keys[T](
        self, keys: Sequence[Any], version: int | None, call: Callable[[], T], *, calls: int = 1
    ) -> T:
        """Run the blocking cache operation `call` in a thread pool, and await its result.

        If Redis key names can depend on the current tenant, the names of `keys` are computed first,
        so that the pool's thread uses the keys of the caller's tenant.
        """
        calls += len(keys) // PAGE
        if self._has_fixed_keys:
            return await self.in_thread(call, calls=calls)
        with self._pin_names(keys, version, await self._make_names(keys, version)):
            return await self.in_thread(call, calls=calls)
