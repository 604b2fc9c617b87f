"""The write-notify backend: a write goes to Redis and notifies every process that has a copy.

This backend can replace django-redis, so it also has that library's extra methods and arguments.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from typing import Any, ClassVar

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, get_key_func
from django_redis.util import default_reverse_key

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.client.get_or_set import GetOrSetSteps
from coordination.caches.client.ignore_exceptions import compute_despite_outage, ignorable
from coordination.caches.client.legacy_keys import legacy_patterns
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.unsupported_django_redis import reject_client
from coordination.caches.core.partial_writes import after_write
from coordination.caches.stores.redis.django_redis_fallback import (
    MISSING,
    NO_EXPIRY,
    FallbackValueStore,
)
from coordination.caches.stores.redis.store import ABSENT, PRESENT, escape_glob
from coordination.connections.redis.cache_lock import CacheLock
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

_PLACEHOLDER = "concordkeyplaceholder"


class WriteNotifyTiers(Tiers):
    """The per-process state of a write-notify cache: its local copies and its values in Redis.

    If a key is missing, the entry that django-redis left in Redis for that key is used.
    """

    OPTIONS = ("IGNORE_EXCEPTIONS",)
    values: FallbackValueStore

    def make_value_store(self, store: RedisStore) -> FallbackValueStore:
        """Create the object that reads and writes the cache's values in Redis.

        It also reads the entries that django-redis left there.
        """
        return FallbackValueStore(
            store, name=self.name, has_django_redis_settings=self.options.is_django_redis
        )


def _default(key: Any, default: Any = None, version: int | None = None) -> Any:
    return default


def _no_values(*_: Any, **__: Any) -> dict[Any, Any]:
    return {}


class WriteNotifyCache(CoherentCache):
    """A Redis cache whose processes keep local copies and are notified of every write.

    `OPTIONS["NOTIFY"]` sets whether a notification carries the new value or only invalidates the
    copies.
    """

    tiers_class: ClassVar[type[Tiers]] = WriteNotifyTiers
    tiers: WriteNotifyTiers

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        """Create the cache from the LOCATION and other settings (`params`) of its CACHES entry."""
        super().__init__(location, params)
        self._location, self._params = location, params

    @property
    def ignores_outages(self) -> bool:
        """Whether Redis outages are ignored, so that reads miss and writes are dropped.

        The value is django-redis's option IGNORE_EXCEPTIONS, which defaults to the setting
        DJANGO_REDIS_IGNORE_EXCEPTIONS.
        """
        default = getattr(settings, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
        return bool(self.tiers.options.backend_options.get("IGNORE_EXCEPTIONS", default))

    # Wrap `_find`, not `get`, so that cache hits do not pay for the wrapper.
    _find = ignorable(CoherentCache._find, _default)
    aget = ignorable(CoherentCache.aget, _default)
    get_many = ignorable(CoherentCache.get_many, _no_values)
    aget_many = ignorable(CoherentCache.aget_many, _no_values)
    get_entry = ignorable(CoherentCache.get_entry)
    aget_entry = ignorable(CoherentCache.aget_entry)
    aset = ignorable(CoherentCache.aset)
    add = ignorable(CoherentCache.add)
    aadd = ignorable(CoherentCache.aadd)
    set_many = ignorable(CoherentCache.set_many)
    aset_many = ignorable(CoherentCache.aset_many)
    decr = ignorable(CoherentCache.decr)
    incr_version = ignorable(CoherentCache.incr_version)
    aincr_version = ignorable(CoherentCache.aincr_version)
    has_key = ignorable(CoherentCache.has_key)
    adelete = ignorable(CoherentCache.adelete)
    adelete_many = ignorable(CoherentCache.adelete_many)
    delete_on_commit = ignorable(CoherentCache.delete_on_commit)
    touch = ignorable(CoherentCache.touch)
    atouch = ignorable(CoherentCache.atouch)
    aincr = ignorable(CoherentCache.aincr)
    adecr = ignorable(CoherentCache.adecr)
    aclear = ignorable(CoherentCache.aclear)

    def get_or_set_steps(
        self, key: Any, timeout: float | None, version: int | None
    ) -> GetOrSetSteps:
        """Return the logic of `get_or_set` as a generator, which `aget_or_set` shares.

        The generator yields each blocking step for the caller to execute. With IGNORE_EXCEPTIONS,
        the value is computed even if Redis is down.
        """
        steps = super().get_or_set_steps(key, timeout, version)
        return compute_despite_outage(steps) if self.ignores_outages else steps

    @ignorable
    def set(  # type: ignore[override]  # django-redis returns a result, Django does not
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
        client: None = None,
        nx: bool = False,
        xx: bool = False,
    ) -> bool:
        """Write a value and return whether it was written.

        `nx` writes only a new key, and `xx` only an existing one.
        """
        reject_client(client)
        if nx and xx:
            raise InvalidArgument("nx=True and xx=True exclude each other. Pass one of them.")
        name, ttl_ms = self._name(key, version), self._ttl_ms(timeout)
        if ttl_ms == 0:
            return self.tiers.is_absent(name) if nx else self.tiers.delete_many([name])[0]
        only_if = ABSENT if nx else PRESENT if xx else ""
        return self.tiers.write(name, value, ttl_ms=ttl_ms, display_key=key, only_if=only_if)

    @ignorable
    def delete(self, key: Any, version: int | None = None, prefix: str | None = None) -> bool:
        """Remove a value; return whether there was one. `prefix` replaces KEY_PREFIX."""
        return CoherentCache.delete(self._with_prefix(prefix), key, version)

    @ignorable
    def delete_many(  # type: ignore[override]  # as `set`
        self, keys: Iterable[Any], version: int | None = None
    ) -> int | None:
        """Delete several values, 1,000 per round trip. Return how many existed.

        For no keys, return None as Django does, or 0 if the cache has django-redis's options.
        """
        existed = self.tiers.delete_many(self._names_of(keys, version))
        return sum(existed) if existed or self.tiers.options.is_django_redis else None

    @ignorable
    def clear(self) -> None:
        """Delete every value of this cache, including the entries that django-redis left."""
        super().clear()
        values = self.tiers.values
        patterns = legacy_patterns(self, has_django_redis_settings=values.has_django_redis_settings)
        if patterns is not None:
            values.remove_legacy(*patterns)

    @ignorable
    def incr(
        self,
        key: Any,
        delta: Any = 1,
        version: int | None = None,
        client: None = None,
        ignore_key_check: bool = False,
    ) -> Any:
        """Atomically add `delta` to a key's value, and return the sum.

        With `ignore_key_check`, a missing key is treated as 0 instead of raising ValueError.
        """
        reject_client(client)
        if not ignore_key_check:
            return super().incr(key, delta, version)
        name = self._name(key, version)
        while (total := self.tiers.add(name, delta)) is None:
            first = int(delta) if isinstance(delta, str) else delta
            if self.tiers.write(name, first, ttl_ms=None, display_key=key, only_if=ABSENT):
                return first
        return total

    @ignorable
    def ttl(self, key: Any, version: int | None = None, client: None = None) -> int | None:
        """Return the seconds until a value expires: None if it never does, 0 if it is missing."""
        remaining_ms = self.pttl(key, version, client)
        return None if remaining_ms is None else (remaining_ms + 500) // 1000

    @ignorable
    def pttl(self, key: Any, version: int | None = None, client: None = None) -> int | None:
        """Return the milliseconds until a value expires: None if never, 0 if it is missing."""
        reject_client(client)
        (remaining_ms,) = self.tiers.values.ttls_ms([self._name(key, version)])
        return None if remaining_ms == NO_EXPIRY else max(0, remaining_ms)

    def expire(
        self, key: Any, timeout: float | timedelta, version: int | None = None, client: None = None
    ) -> bool:
        """Let a value expire after `timeout`; return False if it is missing."""
        reject_client(client)
        seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
        return self.touch(key, seconds, version)

    @ignorable
    def persist(self, key: Any, version: int | None = None, client: None = None) -> bool:
        """Remove the expiry of a value; return False if it is missing or had none."""
        reject_client(client)
        name = self._name(key, version)
        if self.tiers.values.ttls_ms([name])[0] in (NO_EXPIRY, MISSING):
            return False
        return self.tiers.touch(name, ttl_ms=None)

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        client: None = None,
        thread_local: bool = True,
    ) -> CacheLock:
        """Return redis-py's lock for a key. Unlike `coordination.Lock` it has no fencing token."""
        reject_client(client)
        return CacheLock(
            self.tiers.values.store,
            self._name(key, version).decode(),
            timeout=timeout,
            sleep=sleep,
            blocking=blocking,
            blocking_timeout=blocking_timeout,
            thread_local=thread_local,
        )

    @ignorable
    def keys(self, search: str, version: int | None = None, client: None = None) -> list[str]:
        """Return the keys that match a glob pattern. It scans the whole Redis database."""
        return list(self.iter_keys(search, client=client, version=version))

    def iter_keys(
        self,
        search: str,
        itersize: int | None = None,
        client: None = None,
        version: int | None = None,
    ) -> Iterator[str]:
        """Iterate over the keys that match a glob pattern. `itersize` has no effect."""
        reject_client(client)
        pattern, reverse = self._pattern(search, version)
        pages = self.tiers.values.matching(pattern)

        def matches() -> Iterator[str]:
            while page := _next_page(self, pages):
                yield from (reverse(name.decode()) for name in page)

        return matches()

    @ignorable
    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        prefix: str | None = None,
        client: None = None,
        itersize: int | None = None,
    ) -> int:
        """Remove the values whose keys match a glob pattern; return how many there were.

        `prefix` replaces this cache's KEY_PREFIX. `itersize` has no effect.
        """
        reject_client(client)
        cache = self._with_prefix(prefix)
        pages = cache.tiers.values.matching(cache._pattern(pattern, version)[0], pending=True)
        first = next(pages, [])
        deleted = sum(cache.tiers.delete_many(first))
        with after_write("Some of the matching values were deleted", has_written=bool(first)):
            return deleted + sum(sum(cache.tiers.delete_many(page)) for page in pages)

    def close(self, **kwargs: Any) -> None:
        """Close the idle connections after a request, if django-redis's CLOSE_CONNECTION is set."""
        default = getattr(settings, "DJANGO_REDIS_CLOSE_CONNECTION", False)
        tiers = vars(self).get("tiers")  # an invalid cache has none, and nothing to close
        if tiers is not None and tiers.options.raw.get("CLOSE_CONNECTION", default):
            tiers.values.store.close()

    def _with_prefix(self, prefix: str | None) -> WriteNotifyCache:
        if prefix is None or prefix == self.key_prefix:
            return self
        return type(self)(self._location, self._params | {"KEY_PREFIX": prefix})

    def _pattern(self, search: str, version: int | None) -> tuple[bytes, Callable[[str], str]]:
        """Return the SCAN pattern for `search`, and a function that maps matches to cache keys."""
        if not isinstance(search, str):
            raise InvalidArgument(f"A key pattern must be a str, not {short_repr(search)}.")
        pattern = self._name(search, version)
        # Escape wildcards in the prefix or the tenant's name, so they do not match other keys.
        before, _, after = self._name(_PLACEHOLDER, version).partition(_PLACEHOLDER.encode())
        reverse: Callable[..., str] = default_reverse_key
        if pattern == before + search.encode() + after:
            pattern = escape_glob(before) + search.encode() + escape_glob(after)
            start, end = before.decode(), after.decode()
            reverse = lambda name: name.removeprefix(start).removesuffix(end)  # noqa: E731
        if configured := self._params.get("REVERSE_KEY_FUNCTION"):
            reverse = get_key_func(configured)
        return pattern, reverse


@ignorable
def _next_page(_: WriteNotifyCache, pages: Iterator[list[bytes]]) -> list[bytes] | None:
    return next(pages, None)
