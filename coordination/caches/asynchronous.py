"""Django's cache API for asyncio: what is here is read at once, the rest in threads of our own."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

from django.core.cache.backends.base import DEFAULT_TIMEOUT

from coordination.caches.computing import Steps, acompute
from coordination.caches.keys import KeyedCache
from coordination.caches.stores.redis import PAGE
from coordination.caches.types import Entry
from coordination.threads import Threads

THREADS = 32
"""Calls of one cache that asyncio may have under way."""

T = TypeVar("T")
_threads = Threads("cache", of_each=THREADS, needs_tenant=True)


class AsynchronousCache(KeyedCache):
    """The twins of a backend's methods. Django's own read and write where they should add."""

    def get_entry(self, key: Any, version: int | None = None) -> Entry | None:
        """See `CoherentCache.get_entry`."""
        raise NotImplementedError

    def steps_to(self, key: Any, timeout: float | None, version: int | None) -> Steps:
        """See `CoherentCache.steps_to`."""
        raise NotImplementedError

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See `get_many`."""
        wanted = list(keys)
        return await self._with_keys(wanted, version, lambda: self.get_many(wanted, version))

    async def aset(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """See `set`."""
        return await self._with_keys([key], version, lambda: self.set(key, value, timeout, version))

    async def aadd(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """See `add`."""
        return await self._with_keys([key], version, lambda: self.add(key, value, timeout, version))

    async def aget_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """See `get_or_set`; `default` may be a coroutine function."""
        if not callable(default):
            return await super().aget_or_set(key, default, timeout, version)
        if self._has_fixed_keys:
            steps = self.steps_to(key, timeout, version)
        else:
            with self._pinning([key], version, await self._make_names([key], version)):
                steps = self.steps_to(key, timeout, version)
        return await acompute(steps, default, self.in_thread)

    async def aset_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        """See `set_many`."""
        return await self._with_keys(
            list(data), version, lambda: self.set_many(data, timeout, version)
        )

    async def adelete(self, key: Any, version: int | None = None) -> bool:
        """See `delete`."""
        return await self._with_keys([key], version, lambda: self.delete(key, version))

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """See `delete_many`."""
        gone = list(keys)
        await self._with_keys(gone, version, lambda: self.delete_many(gone, version))

    async def atouch(
        self,
        key: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """See `touch`."""
        return await self._with_keys([key], version, lambda: self.touch(key, timeout, version))

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See `incr`: atomic, unlike Django's own."""
        return await self._with_keys([key], version, lambda: self.incr(key, delta, version))

    async def adecr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See `decr`."""
        return await self._with_keys([key], version, lambda: self.decr(key, delta, version))

    async def aclear(self) -> None:
        """See `clear`."""
        await self.in_thread(self.clear)

    async def aget_entry(self, key: Any, version: int | None = None) -> Entry | None:
        """See `get_entry`."""
        return await self._with_keys([key], version, lambda: self.get_entry(key, version))

    async def in_thread(self, call: Callable[[], T], *, calls: int = 1) -> T:
        """`call()`, which asks Redis so many times at most."""
        return await _threads.run(call, store=self.tiers.values, calls=calls)

    async def _with_keys(
        self, keys: Sequence[Any], version: int | None, call: Callable[[], T], *, calls: int = 1
    ) -> T:
        """Run `call`, which uses these keys, in a thread, with the names that the caller means."""
        calls += len(keys) // PAGE
        if self._has_fixed_keys:
            return await self.in_thread(call, calls=calls)
        with self._pinning(keys, version, await self._make_names(keys, version)):
            return await self.in_thread(call, calls=calls)
