"""Turns cache keys into their names in Redis. Django's `make_key` is memoised where that is
safe.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context, ContextVar
from functools import partial
from types import NoneType
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import BaseCache, default_key_func, memcache_key_warnings

from coordination.caches.client.separate_connection import run_and_close_connections
from coordination.caches.client.tiers import Tiers
from coordination.connections.django_db import tenants
from coordination.connections.django_db.async_connection_thread import blocks_orm_thread
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

NAMES_MAX = 50_000
_KEY_ATTRIBUTES = frozenset(
    {"key_prefix", "version", "key_func", "make_key", "make_and_validate_key", "validate_key"}
)

_pinned: ContextVar[Mapping[tuple[int, int, int], bytes] | None] = ContextVar(
    "pinned cache keys", default=None
)
"""Redis key names that an async call computed before moving to another thread.

Each dict key is `(id(backend), id(cache_key), id(version))`.
"""

_base_prefixes: dict[int, tuple[object, str]] = {}
"""The text of each lazy KEY_PREFIX, by the `id()` of the lazy object.

Each entry also holds that object, so that Python does not reuse its id.
"""


class KeyedCache(BaseCache):
    """Base class that converts the caller's cache keys to their names in Redis.

    A project's KEY_FUNCTION or `make_key` may depend on the current tenant, so it runs on every
    call. Only Django's default, whose result depends on its arguments alone, is memoised.
    """

    tiers: Tiers
    _has_memo = False
    _lookup_name: Callable[[Any], bytes | None]
    """The function with which the fast path of `get` looks up a cache key's name in Redis.

    It assumes the cache's default version. It returns None if the name is not memoised yet, in
    which case `_name` computes the name.
    """

    if not TYPE_CHECKING:

        def __setattr__(self, name: str, value: object) -> None:
            """Set an attribute, and stop using memoised Redis key names that it makes outdated.

            Middleware or a test may assign `key_prefix`, for example.
            """
            super().__setattr__(name, value)
            if name in _KEY_ATTRIBUTES and self._has_memo:
                self._choose_memo()

    def name_of(self, key: Any, version: int | None = None) -> bytes:
        """Return the name under which a cache key is stored in Redis.

        `key` may also be a prefix of cache keys. The result is then the prefix of their names.
        """
        return self._name(key, version)

    def _choose_memo(self) -> None:
        self._has_memo = True
        self._has_default_validation = self._inherits("make_and_validate_key", "validate_key")
        self._has_fixed_keys = (
            self._has_default_validation
            and self._inherits("make_key", "key_prefix", "version", "key_func")
            and self.key_func is default_key_func
            # A lazy object may render differently on each call.
            and type(self.key_prefix) is str
            and type(self.version) in (int, str)
        )
        if self._has_fixed_keys:
            self._names = self.tiers.names[self.key_prefix, self.version]
            self._lookup_name = self._names.get
        else:
            self._names = self.tiers.names[None]  # by the result of make_key: skips validation
            self._lookup_name = partial(self._name, version=None)

    def _inherits(self, *attributes: str) -> bool:
        """Return whether these attributes are BaseCache's own, not overridden or patched."""
        for name in attributes:
            original = getattr(BaseCache, name, None)
            if getattr(type(self), name, None) is not original:
                return False
            if original is not None and getattr(getattr(self, name), "__func__", 0) is not original:
                return False
        return True

    def _name(self, key: Any, version: int | None) -> bytes:
        """Return the key's name in Redis. Warns of keys that memcached rejects, as Django does.

        Raises InvalidArgument if the key or the version cannot be written as text.
        """
        # 1, 1.0 and True are equal, but make different keys.
        is_memoised = self._has_fixed_keys and version is None and type(key) is str
        if is_memoised and (name := self._names.get(key)):
            return name
        if (pinned := _pinned.get()) and (name := pinned.get((id(self), id(key), id(version)))):
            return name
        try:
            if not self._has_default_validation:
                return str(self.make_and_validate_key(key, version=version)).encode()
            text = self.make_key(key, version=version)
            if not self._has_fixed_keys and (name := self._names.get(text)):
                return name
            name = text.encode()
        except RecursionError, ValueError:
            _check_text(key, what="key")
            _check_text(version, what="version")
            raise
        if any(memcache_key_warnings(text)):
            self.validate_key(text)
        elif is_memoised or not self._has_fixed_keys:
            if len(self._names) >= NAMES_MAX:
                self._names.clear()
            self._names[key if is_memoised else text] = name
        return name

    async def _make_names(self, keys: Sequence[Any], version: int | None) -> list[bytes]:
        """Compute the keys' Redis names in the request's sync thread, as Django's async methods do.

        Sync middleware selects the tenant in that thread, on the database connection or in a
        thread-local. Neither is visible in the event loop.
        """
        selected = await tenants.acurrent()

        def make() -> list[bytes]:
            with tenants.activated(selected):
                return [self._name(key, version) for key in keys]

        return make() if blocks_orm_thread() else await sync_to_async(make)()

    @contextmanager
    def _pin_names(
        self, keys: Sequence[Any], version: int | None, names: Sequence[bytes]
    ) -> Iterator[None]:
        """Make `_name` return these precomputed Redis names for `keys` during the block, in any
        thread.
        """
        ids = [(id(self), id(key), id(version)) for key in keys]
        token = _pinned.set(dict(zip(ids, names, strict=True)))
        try:
            yield
        finally:
            _pinned.reset(token)


def base_prefix(prefix: object) -> str:
    """Return a cache's KEY_PREFIX as text that does not depend on the current tenant.

    The text identifies the cache for the whole process, but a lazy KEY_PREFIX can render
    differently for each tenant. A lazy prefix is therefore evaluated once, in a new thread that has
    no tenant. If that fails for lack of a tenant, the result is "".
    """
    if type(prefix) in (str, int, NoneType):
        return str(prefix)

    def render() -> str:
        try:
            return str(prefix)
        except AttributeError, LookupError:  # it needs a current tenant
            return ""

    if id(prefix) not in _base_prefixes:
        with ThreadPoolExecutor(1) as thread:
            text = thread.submit(
                lambda: Context().run(lambda: run_and_close_connections(render))
            ).result()
        _base_prefixes[id(prefix)] = prefix, text
    return _base_prefixes[id(prefix)][1]


def _check_text(value: object, *, what: str) -> None:
    try:
        str(value).encode()
    except (RecursionError, ValueError) as error:
        reason = "it has a lone surrogate" if isinstance(error, UnicodeError) else "it is too large"
        raise InvalidArgument(
            f"The cache {what} {short_repr(value)} cannot be written as UTF-8 text: {reason}. "
            "Use a short str or int, or a hash of the value."
        ) from None
