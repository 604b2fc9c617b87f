"""Base class of the three cache backends: Django's cache API on in-process copies and Redis."""

import sys
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from decimal import Decimal
from functools import partial
from numbers import Real
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from coordination.caches.backends.aio import AsyncCacheMethods
from coordination.caches.client.consistency_levels import SessionTicket, read_level
from coordination.caches.client.delete_on_commit import delete_on_commit
from coordination.caches.client.get_or_set import FillRequest, GetOrSet, GetOrSetSteps, run_steps
from coordination.caches.client.ignored_options import check_entry, extra_keys
from coordination.caches.client.keys import base_prefix
from coordination.caches.client.options import (
    KEYS,
    UNKNOWN_ALIAS_PATH,
    parse_options,
)
from coordination.caches.client.serialization import is_unreadable
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.unsupported_django_redis import missing_attribute, reject_client
from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.types import CacheEntry, LocalCopy
from coordination.caches.stores.redis.store import ABSENT
from coordination.connections.redis.cache_settings import (
    DJANGO_REDIS_KEYS,
    CacheConnection,
    connection_of,
)
from coordination.exceptions import InvalidArgument
from coordination.kernel.iterables import list_of
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import SettingsError
from coordination.runtime import hand_overs
from coordination.runtime.clock import monotonic

TIMEOUT_MAX_S = 1_000 * 365 * 86_400
"""The longest cache timeout, in seconds: 1,000 years.

A value with a longer timeout never expires, because Redis cannot represent arbitrarily long
timeouts.
"""

_tiers: dict[str, Tiers] = {}


class CoherentCache(AsyncCacheMethods):
    """A cache whose processes keep local copies with a bound on their staleness.

    Every method can raise StoreUnavailable (nothing was changed). Methods that write can also raise
    OutcomeUnknown.
    """

    tiers_class: ClassVar[type[Tiers]] = Tiers

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        """Create the backend from an entry of `CACHES`.

        If OPTIONS or LOCATION is invalid, ImproperlyConfigured is raised on each use, not here.
        Django's system checks instantiate every cache, and would otherwise crash before check E050
        reports the error.
        """
        super().__init__(params)
        try:
            tiers = get_tiers(location, params, tiers_class=self.tiers_class)
        except ImproperlyConfigured as error:
            self._configuration_error = str(error)
        else:
            self.bind_tiers(tiers)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            """Raise an explanatory error for an attribute that this cache object does not have.

            A cache with invalid settings was never fully set up, so ImproperlyConfigured is raised.
            Otherwise, if django-redis has the attribute, the error names an alternative.
            """
            if error := vars(self).get("_configuration_error"):
                raise ImproperlyConfigured(error)
            caller = sys._getframe(1).f_globals.get("__name__", "")
            raise missing_attribute(type(self).__name__, name, caller=caller)

    def bind_tiers(self, tiers: Tiers) -> None:
        """Attach this backend to the cache's per-process state: its Redis store and local
        copies.
        """
        self.tiers = tiers
        self._reading = tiers.reading
        self._choose_memo()
        self._near = tiers.near
        # Bind these once: a method lookup costs a tenth of a cache hit.
        self._get_copy = self.fast_path_copies().get
        self._get_read_context = tiers.reading.get
        self._probe_after_s = tiers.probe_after_s
        self._deserialize = tiers.codec.copy
        self._get_or_set = GetOrSet(tiers)

    def fast_path_copies(self) -> OrderedDict[bytes, LocalCopy]:
        """Return the in-process copies, by Redis key name, that the fast path of `get` may use.

        The fast path returns a copy without calling `Tiers.find`, if the copy is unexpired and was
        recently confirmed as current.
        """
        return self.tiers.near.copies

    def get(
        self, key: Any, default: Any = None, version: int | None = None, client: object = None
    ) -> Any:
        """Return the value, or `default` on a miss. `client` exists for django-redis and must be
        None.
        """
        if client is not None:
            reject_client(client)
        # Fast path for local hits. `Tiers.find` has the complete logic. Read these two before the
        # copy: if the thread pauses in between, later values would not apply to that copy.
        fresh_at = self._near.fresh_at
        checkpoint = self._near.checkpoint
        try:
            copy = self._get_copy(self._lookup_name(key)) if version is None else None  # type: ignore[arg-type]
        except TypeError:  # unhashable keys are valid too
            copy = None
        if copy is not None and self._get_read_context() is None:
            now = monotonic()
            if (
                now - fresh_at < self._probe_after_s
                and now < copy.expires
                and checkpoint.hand_over is hand_overs.latest
                and copy.shard not in checkpoint.awaited
            ):
                copy.hits += 1
                copy.read_at = now
                payload = copy.payload
                return copy.value if payload is None else self._deserialize(payload)
        return self._find(key, default, version)

    def _find(self, key: Any, default: Any, version: int | None) -> Any:
        return self._value_or_default(self.tiers.find(self._name(key, version)), default)

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Async version of `get`. A hit in this process's memory needs no thread pool."""
        if self._has_fixed_keys:
            name = self._name(key, version)
        else:
            (name,) = await self._make_names([key], version)
        copy = self.tiers.local_copy(name)
        if copy is not None:
            return self._value_or_default(copy, default)
        with self._pin_names([key], version, [name]):
            return await self.in_thread(lambda: self.get(key, default, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Return the cached values by key, in order. A round trip reads 1,000 keys."""
        names = {self._name(key, version): key for key in list_of(keys, what="keys")}
        copies = self.tiers.find_many(list(names))
        return {
            key: self._value_or_default(copies[name], None)
            for name, key in names.items()
            if name in copies
        }

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Return whether the key has a value, even one that cannot be deserialized."""
        try:
            return super().has_key(key, version)
        except Exception as error:
            if not is_unreadable(error):
                raise
            return True

    def set(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> None:
        """Write a value. Raises InvalidArgument if it cannot be serialized or is too large.

        In the first case, the error is also an instance of the serializer's exception class.
        """
        name, ttl_ms = self._name(key, version), self._ttl_ms(timeout)
        if ttl_ms == 0:
            self.tiers.delete_many([name])
        else:
            self.tiers.write(name, value, ttl_ms=ttl_ms, display_key=key)

    def add(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Write a value if the key has none. Return whether it was written."""
        name, ttl_ms = self._name(key, version), self._ttl_ms(timeout)
        if ttl_ms == 0:
            return self.tiers.is_absent(name)
        return self.tiers.write(name, value, ttl_ms=ttl_ms, display_key=key, only_if=ABSENT)

    def get_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """Return the cached value. On a miss, compute it with `default` and store it.

        Of several callers that miss, one calls `default`, and the others wait up to `LEASE`. If
        `default` raises, the callers that wait in the same process get that exception too. If the
        key is written during the computation, that value is returned. If it is deleted, the result
        is returned but not stored.
        """
        if not callable(default):
            try:
                return super().get_or_set(key, default, timeout, version)
            except Exception as error:
                if not is_unreadable(error):
                    raise
            default = partial(lambda value: value, default)  # the steps replace the old value
        return run_steps(self.get_or_set_steps(key, timeout, version), default)

    def get_or_set_steps(
        self, key: Any, timeout: float | None, version: int | None
    ) -> GetOrSetSteps:
        """Return the logic of `get_or_set` as a generator, so that `aget_or_set` can share it.

        The generator yields each blocking step, such as a Redis call, for the caller to execute.
        """
        request = FillRequest(self._name(key, version), key, self._ttl_ms(timeout))
        return self._get_or_set.steps(request)

    def set_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        """Write several values, 1,000 per round trip. Return the keys that Redis rejected."""
        names = {self._name(key, version): key for key in data}
        ttl_ms = self._ttl_ms(timeout)
        if ttl_ms == 0:
            self.tiers.delete_many(list(names))
            return []
        values = {name: data[key] for name, key in names.items()}
        rejected = self.tiers.write_many(values, ttl_ms=ttl_ms, display_key=names)
        return [names[name] for name in rejected]

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Delete a value. Return whether it existed."""
        return self.tiers.delete_many([self._name(key, version)]) == [True]

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Delete several values, 1,000 per round trip."""
        self.tiers.delete_many(self._names_of(keys, version))

    def _names_of(self, keys: Iterable[Any], version: int | None) -> list[bytes]:
        return [self._name(key, version) for key in list_of(keys, what="keys")]

    def delete_on_commit(self, *keys: Any, version: int | None = None) -> None:
        """Delete values when the current `atomic()` commits, or now if there is none.

        Until the commit, other callers still get the old values, and `get_or_set` in this
        transaction computes a value without storing it.

        If this process dies after the commit, `get_or_set` drops the old values within
        MAX_STALENESS, but `get` can return them until `concord sweep` deletes them.

        Raises NotSupportedByStore if the database lacks Concord's tables, and InvalidArgument if
        the database connection has autocommit off.
        """
        delete_on_commit(self.tiers, [self._name(key, version) for key in keys])

    def touch(
        self,
        key: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Set a new timeout for a value. Return False if the key has no value."""
        ttl_ms = self._ttl_ms(timeout)
        if ttl_ms == 0:
            return self.delete(key, version)
        return self.tiers.touch(self._name(key, version), ttl_ms=ttl_ms)

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Atomically add to a value and return the sum. Raises ValueError if the key has no
        value.
        """
        total = self.tiers.add(self._name(key, version), delta)
        if total is None:
            raise ValueError(f"Key {key!r} not found")
        return total

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Move a value to the key version `version + delta`, and return that version.

        The value keeps its expiry. Raises ValueError if the key has no value.
        """
        version = self.version if version is None else version
        name = self._name(key, version)
        (stored,) = self.tiers.values.read([name])
        if stored is None:
            raise ValueError(f"Key {key!r} not found")
        value = self.tiers.codec.value(stored.payload, name)
        self.tiers.write(
            self._name(key, version + delta), value, ttl_ms=stored.ttl_ms, display_key=key
        )
        with after_write("The value was copied to the new version, but not deleted from the old"):
            self.tiers.delete_many([name])
        return version + delta

    def clear(self) -> None:
        """Delete every value of this cache. Other keys in the Redis database are not affected."""
        self.tiers.clear()

    def get_entry(self, key: Any, version: int | None = None) -> CacheEntry | None:
        """Return the value with its version, age and staleness bound, or None on a miss."""
        return self.tiers.entry(self._name(key, version))

    def reading(
        self, level: str, ticket: SessionTicket | None = None
    ) -> AbstractContextManager[SessionTicket]:
        """Set the consistency level of this cache's reads inside a `with` statement.

        The context manager yields a `SessionTicket`.

        Args:
            level: "bounded", "session" or "linearizable"; see `ReadLevel`.
            ticket: the ticket that an earlier call yielded, to continue its session.
                It is updated in place. By default, a new session starts.
        """
        return read_level(self._reading, level, ticket)

    def _value_or_default(self, copy: LocalCopy | None, default: Any) -> Any:
        return default if copy is None else self.tiers.codec.value_of(copy)

    def _ttl_ms(self, timeout: Any) -> int | None:
        """Convert a timeout to milliseconds. None means no expiry, and 0 means already expired."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None:
            return None
        is_number = isinstance(timeout, (int, float, Decimal, Real))
        if not is_number or timeout != timeout:  # noqa: PLR0124  NaN
            raise InvalidArgument(
                f"timeout must be a number of seconds or None, not {short_repr(timeout)}."
            )
        if timeout > TIMEOUT_MAX_S:
            return None
        return 0 if timeout <= 0 else max(1, round(float(timeout) * 1000))


def cache_name(params: Mapping[str, Any]) -> str:
    """Return a cache's name: the KEY_PREFIX of its `CACHES` entry, or "default" without one.

    The name distinguishes the caches that share a Redis database.
    """
    prefix = params.get("KEY_PREFIX")
    # Not `prefix or ...`, which would evaluate a lazy prefix here.
    is_unset = prefix is None or (type(prefix) in (int, bool) and not prefix)
    return "default" if is_unset else base_prefix(prefix) or "default"


def get_tiers(location: str, params: Mapping[str, Any], *, tiers_class: type[Tiers]) -> Tiers:
    """Return the per-process state (`Tiers`) that all backend objects of one cache share.

    VERSION does not affect the result. Raises ImproperlyConfigured if the settings are invalid.
    """
    identity = repr((tiers_class, location, cache_name(params), params.get("OPTIONS")))
    if identity in _tiers and not extra_keys(params):
        return _tiers[identity]
    path = _settings_path(location, params)
    try:
        check_entry(
            params, (*KEYS, *DJANGO_REDIS_KEYS, *tiers_class.OPTIONS, "IGNORE_EXCEPTIONS"), path
        )
        if identity in _tiers:
            return _tiers[identity]
        raw = params.get("OPTIONS") or {}
        connection = _parse_connection(location, raw, path)
        options = parse_options(
            raw,
            backend_keys=tiers_class.OPTIONS,
            where=f"{path}['OPTIONS']",
            connection=connection.options,
        )
        tiers = tiers_class(connection.location, name=cache_name(params), options=options)
    except SettingsError as error:
        raise ImproperlyConfigured(str(error).replace(UNKNOWN_ALIAS_PATH, path)) from None
    except InvalidArgument as error:
        raise ImproperlyConfigured(invalid_connection(path, error.reason)) from None
    # If two threads race to create the tiers, both get the first one's.
    return _tiers.setdefault(identity, tiers)


def _parse_connection(location: object, options: object, path: str) -> CacheConnection:
    try:
        return connection_of({"LOCATION": location, "OPTIONS": options}, where=path)
    except SettingsError as error:
        raise SettingsError(
            str(error).replace(f"{path}: ", invalid_connection(path, ""), 1)
        ) from None


def invalid_connection(path: str, reason: str | None) -> str:
    """Return the message for a cache that cannot connect with its settings."""
    return f"{path}['LOCATION'] or a connection option is not valid: {reason}"


def _settings_path(location: str, params: Mapping[str, Any]) -> str:
    """Return a label such as `CACHES['default']` that names this cache in error messages.

    Django does not pass the alias to a backend, so `CACHES` is searched for an entry with the same
    settings. If there is none, the label has a placeholder instead of the alias.
    """
    consumed_by_django = {"BACKEND", "LOCATION"}
    given = {key: value for key, value in params.items() if key not in consumed_by_django}
    for alias, entry in settings.CACHES.items():
        others = {key: value for key, value in entry.items() if key not in consumed_by_django}
        if entry.get("LOCATION", "") == location and others == given:
            return f"CACHES[{alias!r}]"
    return UNKNOWN_ALIAS_PATH


def _close_tiers_on_setting_change(*, setting: str, **_: object) -> None:
    if setting == "CACHES":
        while _tiers:
            _tiers.popitem()[1].close()


setting_changed.connect(_close_tiers_on_setting_change, dispatch_uid="coordination.caches")
