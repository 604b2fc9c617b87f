"""Django's cache API over the two tiers; what the three protocols have in common."""

import sys
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from coordination.caches.asynchronous import AsynchronousCache
from coordination.caches.committing import delete_on_commit
from coordination.caches.computing import Steps, Wanted, compute
from coordination.caches.keys import base_prefix
from coordination.caches.near import Held
from coordination.caches.options import UNNAMED, CacheOptions, parse_options
from coordination.caches.reading import Ticket, reading
from coordination.caches.stores.redis import ABSENT
from coordination.caches.tiers import Tiers
from coordination.caches.types import Entry
from coordination.caches.unsupported import missing_attribute, reject_client
from coordination.clock import monotonic
from coordination.connections.redis_django import CacheConnection, connection_of
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings_rules import SettingsFault

FOR_EVER_S = 1_000 * 365 * 86_400
"""A longer life is one without end: the store counts no further."""

_tiers: dict[str, Tiers] = {}


class CoherentCache(AsynchronousCache):
    """A cache whose processes keep copies, and know how old these can be at most.

    Every method raises StoreUnavailable (not applied) or, when it writes, OutcomeUnknown.
    """

    made_of: ClassVar[type[Tiers]] = Tiers

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        """As Django calls it, with an entry of `CACHES`.

        Where OPTIONS or LOCATION is not valid, each use raises ImproperlyConfigured: Django's own
        checks make every cache, and would end before E050 can tell.
        """
        super().__init__(params)
        try:
            tiers = tiers_of(location, params, kind=self.made_of)
        except ImproperlyConfigured as fault:
            self._fault = str(fault)
        else:
            self.stand_on(tiers)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            """Of a cache that is not valid nothing is there: say why."""
            if fault := vars(self).get("_fault"):
                raise ImproperlyConfigured(fault)
            caller = sys._getframe(1).f_globals.get("__name__", "")
            raise missing_attribute(type(self).__name__, name, caller=caller)

    def stand_on(self, tiers: Tiers) -> None:
        """Take these tiers, which other backend objects may share."""
        self.tiers = tiers
        self._reading = tiers.reading
        self._choose_memo()
        self._near = tiers.near
        # Bound once: to look a method up takes a tenth of a read.
        self._here = self.readable().get
        self._asked = tiers.reading.get
        self._soon_s = tiers.soon_s
        self._copy = tiers.codec.copy

    def readable(self) -> OrderedDict[bytes, Held]:
        """The copies that `get` may hand out, if they are fresh, without a further question."""
        return self.tiers.near.held

    def get(
        self, key: Any, default: Any = None, version: int | None = None, client: object = None
    ) -> Any:
        """The value, or `default` where there is none. `client` is django-redis's: None."""
        if client is not None:
            reject_client(client)
        # Most reads end here, so it does nothing that it need not; `Tiers.find` is the whole of it.
        # The moment first: a copy that was looked up before a pause does not know what came in it.
        fresh_at = self._near.fresh_at
        try:
            held = self._here(self._known(key)) if version is None else None  # type: ignore[arg-type]
        except TypeError:  # what has no hash is a key as well
            held = None
        if held is not None and self._asked() is None:
            now = monotonic()
            if now - fresh_at < self._soon_s and now < held.expires:
                held.hits += 1
                held.read_at = now
                payload = held.payload
                return held.value if payload is None else self._copy(payload)
        return self._find(key, default, version)

    def _find(self, key: Any, default: Any, version: int | None) -> Any:
        return self._given(self.tiers.find(self._name(key, version)), default)

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """See `get`; a copy in this process is read without a thread."""
        if self._has_fixed_keys:
            name = self._name(key, version)
        else:
            (name,) = await self._make_names([key], version)
        held = self.tiers.here(name)
        if held is not None:
            return self._given(held, default)
        with self._pinning([key], version, [name]):
            return await self.in_thread(lambda: self.get(key, default, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """The values there are; those that are not here come a thousand a round trip."""
        names = {self._name(key, version): key for key in keys}
        found = self.tiers.find_many(list(names))
        return {names[name]: self._given(held, None) for name, held in found.items()}

    def set(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> None:
        """Write a value. Raises InvalidArgument where it cannot be stored or is too large."""
        name, life_ms = self._name(key, version), self._life_ms(timeout)
        if life_ms == 0:
            self.tiers.delete_many([name])
        else:
            self.tiers.write(name, value, life_ms=life_ms, shown=key)

    def add(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Write a value where there is none; whether it was written."""
        name, life_ms = self._name(key, version), self._life_ms(timeout)
        if life_ms == 0:
            return self.tiers.fetch([name]) == [None]
        return self.tiers.write(name, value, life_ms=life_ms, shown=key, only_if=ABSENT)

    def get_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """The value, or what `default` gives, which is then written.

        Of all who miss a value, one calls `default`; the others wait for it, at most `LEASE`, or
        have the value that ended less than `SERVE_STALE_FOR` ago. What was deleted or changed
        meanwhile is not overwritten. They all see the exception that it raises.
        """
        if not callable(default):
            return super().get_or_set(key, default, timeout, version)
        return compute(self.steps_to(key, timeout, version), default)

    def steps_to(self, key: Any, timeout: float | None, version: int | None) -> Steps:
        """How `get_or_set` comes by a value."""
        wanted = Wanted(self._name(key, version), key, self._life_ms(timeout))
        return self.tiers.computing.steps(wanted)

    def set_many(
        self,
        data: dict[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        """Write several values, a thousand a round trip; the keys of those that Redis refused."""
        names = {self._name(key, version): key for key in data}
        life_ms = self._life_ms(timeout)
        if life_ms == 0:
            self.tiers.delete_many(list(names))
            return []
        values = {name: data[key] for name, key in names.items()}
        refused = self.tiers.write_many(values, life_ms=life_ms, shown=names)
        return [names[name] for name in refused]

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Remove a value; whether there was one."""
        return self.tiers.delete_many([self._name(key, version)]) == [True]

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Remove several values, a thousand a round trip."""
        self.tiers.delete_many([self._name(key, version) for key in keys])

    def delete_on_commit(self, *keys: Any, version: int | None = None) -> None:
        """Remove values if and when the open `atomic()` commits; outside of one, at once.

        Say so beside the change of what they are computed from. Until the commit others have the
        former values; `get_or_set` in this transaction computes anew, and keeps nothing. However
        this process ends, nobody has an old value for longer than MAX_STALENESS after the commit,
        if he reads by `get_or_set`; who reads by `get` and `set` has it until `concord sweep`.

        Raises NotSupportedByStore where the database has not our tables, and InvalidArgument where
        its autocommit is off.
        """
        delete_on_commit(self.tiers, [self._name(key, version) for key in keys])

    def touch(
        self,
        key: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        """Give a value another end; False where there is none."""
        life_ms = self._life_ms(timeout)
        if life_ms == 0:
            return self.delete(key, version)
        return self.tiers.touch(self._name(key, version), life_ms=life_ms)

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Add to a value in one atomic step and return the sum. Raises ValueError without one."""
        total = self.tiers.add(self._name(key, version), delta)
        if total is None:
            raise ValueError(f"Key {key!r} not found")
        return total

    def clear(self) -> None:
        """Remove every value of this cache; keys of others are not touched."""
        self.tiers.clear()

    def get_entry(self, key: Any, version: int | None = None) -> Entry | None:
        """The value with its version, its age and how old it can be at most; None without one."""
        return self.tiers.entry(self._name(key, version))

    def reading(self, level: str, ticket: Ticket | None = None) -> AbstractContextManager[Ticket]:
        """Read at this level during a `with` block: "bounded", "session" or "linearizable".

        Args:
            level: see `Level`.
            ticket: what the session has seen; the block gives the one it goes on with.
        """
        return reading(self._reading, level, ticket)

    def _given(self, held: Held | None, default: Any) -> Any:
        return default if held is None else self.tiers.codec.given(held)

    def _life_ms(self, timeout: Any) -> int | None:
        """Milliseconds; None is for ever, and 0 for what is over at once."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None:
            return None
        if not isinstance(timeout, int | float) or timeout != timeout:  # noqa: PLR0124  NaN
            raise InvalidArgument(
                f"timeout is a number of seconds or None, not {short_repr(timeout)}."
            )
        if timeout > FOR_EVER_S:
            return None
        return 0 if timeout <= 0 else max(1, round(timeout * 1000))


def name_of(params: Mapping[str, Any]) -> str:
    """What tells an entry of `CACHES` from others in its Redis database."""
    prefix = params.get("KEY_PREFIX")
    # Not `prefix or ...`, which would evaluate a lazy prefix here.
    is_unset = prefix is None or (type(prefix) in (int, bool) and not prefix)
    return "default" if is_unset else base_prefix(prefix) or "default"


def tiers_of(location: str, params: Mapping[str, Any], *, kind: type[Tiers]) -> Tiers:
    """What all backend objects of one cache share, also those of another VERSION.

    Raises ImproperlyConfigured where it is not valid.
    """
    known = repr((kind, location, name_of(params), params.get("OPTIONS")))
    if known in _tiers:
        return _tiers[known]
    where = _where(location, params)
    try:
        raw = params.get("OPTIONS") or {}
        connection = _connection(location, raw, where)
        options = parse_options(
            raw, more=kind.OPTIONS, where=f"{where}['OPTIONS']", connection=connection.options
        )
        _check_connection_factory(options, where)
        made = kind(connection.location, name=name_of(params), options=options)
    except SettingsFault as fault:
        raise ImproperlyConfigured(str(fault).replace(UNNAMED, where)) from None
    # Of two threads that come first, one keeps its own.
    return _tiers.setdefault(known, made)


def _connection(location: object, options: object, where: str) -> CacheConnection:
    try:
        return connection_of({"LOCATION": location, "OPTIONS": options}, where=where)
    except SettingsFault as fault:
        culprit = f"{where}['LOCATION'] or a connection option is not valid: "
        raise SettingsFault(str(fault).replace(f"{where}: ", culprit, 1)) from None


def _check_connection_factory(options: CacheOptions, where: str) -> None:
    """Reject a project's own factory for all django-redis aliases, which would silently be lost."""
    path = getattr(settings, "DJANGO_REDIS_CONNECTION_FACTORY", "django_redis.")
    applies = options.is_django_redis and not options.raw.get("CONNECTION_FACTORY")
    if applies and not path.startswith("django_redis."):
        raise SettingsFault(
            f"DJANGO_REDIS_CONNECTION_FACTORY is {path!r}, but {where} opens its own connections. "
            "Describe them in LOCATION and CONNECTION_POOL_KWARGS, and set "
            "OPTIONS['CONNECTION_FACTORY'] to 'django_redis.pool.ConnectionFactory'."
        )


def _where(location: str, params: Mapping[str, Any]) -> str:
    """The entry of `CACHES` that says so, for messages: Django does not tell its alias."""
    of_django = {"BACKEND", "LOCATION"}
    said = {key: value for key, value in params.items() if key not in of_django}
    for alias, entry in settings.CACHES.items():
        others = {key: value for key, value in entry.items() if key not in of_django}
        if entry.get("LOCATION", "") == location and others == said:
            return f"CACHES[{alias!r}]"
    return UNNAMED


def _forget(*, setting: str, **_: object) -> None:
    if setting == "CACHES":
        while _tiers:
            _tiers.popitem()[1].close()


setting_changed.connect(_forget, dispatch_uid="coordination.caches")
