"""Write-notify: a write goes to Redis, and every process that has a copy is told.

This backend can replace django-redis, so it also has that library's extra methods and arguments.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from typing import Any, ClassVar

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, get_key_func
from django_redis.util import default_reverse_key

from coordination.caches.backend import CoherentCache
from coordination.caches.computing import Steps
from coordination.caches.outages import compute_despite_outage, ignorable
from coordination.caches.stores.inherited import MISSING, NO_EXPIRY, InheritedValues
from coordination.caches.stores.redis import ABSENT, PRESENT, escaped
from coordination.caches.tiers import Tiers
from coordination.caches.unsupported import reject_client
from coordination.connections.cache_lock import CacheLock
from coordination.connections.redis import RedisStore
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

_PLACEHOLDER = "concordkeyplaceholder"


class NotifyTiers(Tiers):
    """The two tiers, and behind them the entries that django-redis has stored."""

    OPTIONS = ("IGNORE_EXCEPTIONS",)
    values: InheritedValues

    def values_in(self, store: RedisStore) -> InheritedValues:
        """See `Tiers.values_in`."""
        return InheritedValues(store, name=self.name, is_certain=self.options.is_django_redis)


def _default(key: Any, default: Any = None, version: int | None = None) -> Any:
    return default


def _no_values(*_: Any, **__: Any) -> dict[Any, Any]:
    return {}


class WriteNotifyCache(CoherentCache):
    """`BACKEND: "coordination.caches.WriteNotifyCache"`; `OPTIONS["NOTIFY"]` says what of."""

    made_of: ClassVar[type[Tiers]] = NotifyTiers
    tiers: NotifyTiers

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        """See `CoherentCache`."""
        super().__init__(location, params)
        self._location, self._params = location, params

    @property
    def ignores_outages(self) -> bool:
        """Whether a failure of Redis is a cache miss, as django-redis's IGNORE_EXCEPTIONS asks."""
        default = getattr(settings, "DJANGO_REDIS_IGNORE_EXCEPTIONS", False)
        return bool(self.tiers.options.more.get("IGNORE_EXCEPTIONS", default))

    # Not `get` itself, whose cache hits must not pay for a wrapper.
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
    has_key = ignorable(CoherentCache.has_key)
    adelete = ignorable(CoherentCache.adelete)
    adelete_many = ignorable(CoherentCache.adelete_many)
    delete_on_commit = ignorable(CoherentCache.delete_on_commit)
    touch = ignorable(CoherentCache.touch)
    atouch = ignorable(CoherentCache.atouch)
    aincr = ignorable(CoherentCache.aincr)
    adecr = ignorable(CoherentCache.adecr)
    clear = ignorable(CoherentCache.clear)
    aclear = ignorable(CoherentCache.aclear)

    def steps_to(self, key: Any, timeout: float | None, version: int | None) -> Steps:
        """See `CoherentCache.steps_to`."""
        steps = super().steps_to(key, timeout, version)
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

        With `nx` only if the key has no value, with `xx` only if it has one.
        """
        reject_client(client)
        if nx and xx:
            raise InvalidArgument("nx=True and xx=True exclude each other. Pass one of them.")
        name, life_ms = self._name(key, version), self._life_ms(timeout)
        if life_ms == 0:
            return self.tiers.fetch([name]) == [None] if nx else self.tiers.delete_many([name])[0]
        only_if = ABSENT if nx else PRESENT if xx else ""
        return self.tiers.write(name, value, life_ms=life_ms, shown=key, only_if=only_if)

    @ignorable
    def delete(self, key: Any, version: int | None = None, prefix: str | None = None) -> bool:
        """Remove a value; return whether there was one. `prefix` replaces KEY_PREFIX."""
        return CoherentCache.delete(self._with_prefix(prefix), key, version)

    @ignorable
    def delete_many(  # type: ignore[override]  # as `set`
        self, keys: Iterable[Any], version: int | None = None
    ) -> int:
        """Remove several values, a thousand a round trip; return how many existed."""
        return sum(self.tiers.delete_many([self._name(key, version) for key in keys]))

    @ignorable
    def incr(
        self,
        key: Any,
        delta: Any = 1,
        version: int | None = None,
        client: None = None,
        ignore_key_check: bool = False,
    ) -> Any:
        """See `CoherentCache.incr`. With `ignore_key_check`, a missing key counts from 0."""
        reject_client(client)
        if not ignore_key_check:
            return super().incr(key, delta, version)
        name = self._name(key, version)
        while (total := self.tiers.add(name, delta)) is None:
            if self.tiers.write(name, delta, life_ms=None, shown=key, only_if=ABSENT):
                return delta
        return total

    @ignorable
    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Move a value to another version, with the expiry that it has."""
        version = self.version if version is None else version
        name = self._name(key, version)
        (stored,) = self.tiers.values.read([name])
        if stored is None:
            raise ValueError(f"Key {key!r} not found")
        value = self.tiers.codec.value(stored.payload)
        self.tiers.write(self._name(key, version + delta), value, life_ms=stored.life_ms, shown=key)
        self.tiers.delete_many([name])
        return version + delta

    @ignorable
    def ttl(self, key: Any, version: int | None = None, client: None = None) -> int | None:
        """Return the seconds until a value expires: None if it never does, 0 if it is missing."""
        left_ms = self.pttl(key, version, client)
        return None if left_ms is None else (left_ms + 500) // 1000

    @ignorable
    def pttl(self, key: Any, version: int | None = None, client: None = None) -> int | None:
        """As `ttl`, in milliseconds."""
        reject_client(client)
        (left_ms,) = self.tiers.values.lives_ms([self._name(key, version)])
        return None if left_ms == NO_EXPIRY else max(0, left_ms)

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
        if self.tiers.values.lives_ms([name])[0] in (NO_EXPIRY, MISSING):
            return False
        return self.tiers.touch(name, life_ms=None)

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
        return sum(sum(cache.tiers.delete_many(page)) for page in pages)

    def close(self, **kwargs: Any) -> None:
        """Close the idle connections after a request, if django-redis's CLOSE_CONNECTION is set."""
        default = getattr(settings, "DJANGO_REDIS_CLOSE_CONNECTION", False)
        if (self._params.get("OPTIONS") or {}).get("CLOSE_CONNECTION", default):
            self.tiers.values.store.close()

    def _with_prefix(self, prefix: str | None) -> "WriteNotifyCache":
        if prefix is None or prefix == self.key_prefix:
            return self
        return type(self)(self._location, self._params | {"KEY_PREFIX": prefix})

    def _pattern(self, search: str, version: int | None) -> tuple[bytes, Callable[[str], str]]:
        """Return the pattern for SCAN, and a function that turns a name back into its key."""
        if not isinstance(search, str):
            raise InvalidArgument(f"A key pattern must be a str, not {short_repr(search)}.")
        whole = self._name(search, version)
        # Wildcards in the prefix or in a tenant's name must not match the keys of others.
        before, _, after = self._name(_PLACEHOLDER, version).partition(_PLACEHOLDER.encode())
        reverse: Callable[..., str] = default_reverse_key
        if whole == before + search.encode() + after:
            whole = escaped(before) + search.encode() + escaped(after)
            start, end = before.decode(), after.decode()
            reverse = lambda name: name.removeprefix(start).removesuffix(end)  # noqa: E731
        if configured := self._params.get("REVERSE_KEY_FUNCTION"):
            reverse = get_key_func(configured)
        return whole, reverse


@ignorable
def _next_page(_: WriteNotifyCache, pages: Iterator[list[bytes]]) -> list[bytes] | None:
    return next(pages, None)
