"""The OPTIONS of a cache, as a project writes them, to frozen values: every fault by its path."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from enum import StrEnum
from typing import Any, TypeVar

from coordination.caches.types import Notify, OnStale
from coordination.connections.redis import CONNECT_MS, DEADLINE_MS
from coordination.connections.redis_django import CONNECTION_OPTIONS
from coordination.kernel.nearest import unknown_message
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings_rules import (
    SettingsFault,
    count,
    duration,
    require_known,
    table,
    text,
)

UNNAMED = "CACHES[…]"
WHERE = f"{UNNAMED}['OPTIONS']"
MAX_STALENESS_S = 0.25
ENTRIES_MAX = 10_000
BYTES_MAX = 64 * 1024 * 1024
VALUE_BYTES_MAX = 64 * 1024 * 1024
LEASE_S = 10.0
PICKLE = "coordination.caches.codec.PickleSerializer"
_KEYS = (
    *("MAX_STALENESS", "ON_STALE", "L1", "COPY", "NOTIFY", "SERIALIZER", "COMPRESSOR"),
    *("VALUE_BYTES_MAX", "CONNECT", "DEADLINE", "PROTOCOL", "LEASE", "SERVE_STALE_FOR"),
    # Of Django's own BaseCache.
    *("MAX_ENTRIES", "CULL_FREQUENCY"),
)
_DJANGO_REDIS_KEYS = ("CLIENT_CLASS", "PICKLE_VERSION", *CONNECTION_OPTIONS)
_DJANGO_REDIS_PICKLE = "django_redis.serializers.pickle.PickleSerializer"
_DJANGO_REDIS_CLIENTS = (
    *("django_redis.client.DefaultClient", "django_redis.client.default.DefaultClient"),
    *("django_redis.client.SentinelClient", "django_redis.client.sentinel.SentinelClient"),
)
_CLIENT_ALTERNATIVES = {
    "HerdClient": "get_or_set() prevents stampedes, with OPTIONS['SERVE_STALE_FOR'] if wanted",
    "ShardClient": "to spread caches over several servers, put a Redis Cluster in LOCATION",
}

Choice = TypeVar("Choice", bound=StrEnum)


class Copy(StrEnum):
    """What a read of a copy in this process hands out."""

    PICKLE = "pickle"
    """A private copy, which the caller may change."""
    FROZEN = "frozen"
    """The same object each time, which nobody may change."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheOptions:
    """What a project says of one cache."""

    max_staleness_ms: int
    on_stale: OnStale
    near: bool
    """Whether this process keeps copies."""
    entries_max: int
    bytes_max: int
    copy: Copy
    notify: Notify
    serializer: str
    compressor: str | None
    value_bytes_max: int
    connect_ms: int
    deadline_ms: int
    protocol: int
    lease_ms: int
    """How long the others wait for one who computes a value, before the next one does."""
    serve_stale_ms: int
    """How long after its end `get_or_set` may give a value while somebody computes the next."""
    more: Mapping[str, object]
    """Those that only its protocol knows."""
    is_django_redis: bool
    """Whether there are options that only django-redis has, so that the project came from it."""
    raw: Mapping[str, object] = field(repr=False)
    """As the project wrote them, for its serializer and compressor."""
    connection_objects: object = field(repr=False)
    """Arguments of redis-py that no URL can hold, such as a credential provider."""


def parse_options(
    raw: object,
    *,
    more: Sequence[str] = (),
    where: str = WHERE,
    connection: Mapping[str, Any] | None = None,
) -> CacheOptions:
    """Return the frozen options. Raises SettingsFault where one is unknown or breaks its rule.

    `more` names those that only the cache's protocol knows, which reads them itself.
    `connection` is what django-redis's options say of the connection; Concord's own override it.
    """
    top = _known_options(raw, where, (*_KEYS, *_DJANGO_REDIS_KEYS, *more))
    _check_client(top.get("CLIENT_CLASS"), where)
    limits = connection or {}
    pickler = _DJANGO_REDIS_PICKLE if "PICKLE_VERSION" in top else PICKLE
    near = top.get("L1", True)
    sizes = {} if isinstance(near, bool) else table(near, f"{where}['L1']", _NEAR_KEYS)
    protocol = top.get("PROTOCOL", limits.get("protocol", 2))
    if protocol not in (2, 3):
        raise SettingsFault(f"{where}['PROTOCOL'] must be 2 or 3, not {short_repr(protocol)}.")
    return CacheOptions(
        max_staleness_ms=duration(top, "MAX_STALENESS", MAX_STALENESS_S, where),
        on_stale=choice(OnStale, top, "ON_STALE", OnStale.BYPASS, where),
        near=bool(near) or bool(sizes),
        entries_max=count(
            sizes, "MAX_ENTRIES", count(top, "MAX_ENTRIES", ENTRIES_MAX, where), f"{where}['L1']"
        ),
        bytes_max=count(sizes, "MAX_BYTES", BYTES_MAX, f"{where}['L1']"),
        copy=choice(Copy, top, "COPY", Copy.PICKLE, where),
        notify=choice(Notify, top, "NOTIFY", Notify.AUTO, where),
        serializer=text(top, "SERIALIZER", pickler, where),
        compressor=text(top, "COMPRESSOR", None, where) if top.get("COMPRESSOR") else None,
        value_bytes_max=count(top, "VALUE_BYTES_MAX", VALUE_BYTES_MAX, where),
        connect_ms=duration(top, "CONNECT", limits.get("connect_ms", CONNECT_MS) / 1000, where),
        deadline_ms=duration(top, "DEADLINE", limits.get("deadline_ms", DEADLINE_MS) / 1000, where),
        protocol=protocol,
        lease_ms=duration(top, "LEASE", LEASE_S, where),
        serve_stale_ms=duration(top, "SERVE_STALE_FOR", 0, where, zero=True),
        more={key: top[key] for key in more if key in top},
        is_django_redis=not top.keys().isdisjoint((*_DJANGO_REDIS_KEYS, "IGNORE_EXCEPTIONS")),
        raw=top,
        connection_objects=limits.get("objects"),
    )


def format_of(options: CacheOptions) -> tuple[str, str | None]:
    """Return what two caches must have in common to read each other's values."""
    serializer, compressor = options.serializer, options.compressor
    is_identity = compressor == "django_redis.compressors.identity.IdentityCompressor"
    return (
        PICKLE if serializer == _DJANGO_REDIS_PICKLE else serializer,
        None if is_identity else compressor,
    )


def _known_options(raw: object, where: str, known: Sequence[str]) -> Mapping[str, object]:
    if not isinstance(raw, Mapping):
        # Not the value: there may be a password in it.
        raise SettingsFault(f"{where} must be a dict, not a {type(raw).__name__}.")
    # As in django-redis, a project's own serializer or compressor may have options of its own.
    has_own_codec = any(
        not str(raw.get(key) or PICKLE).startswith(("django_redis.", "coordination."))
        for key in ("SERIALIZER", "COMPRESSOR")
    )
    for key in raw:
        if key in known:
            continue
        if key == "IGNORE_EXCEPTIONS":
            raise SettingsFault(
                f"{where}[{key!r}] would hide lost writes in this backend. Remove it, or use "
                "coordination.caches.WriteNotifyCache."
            )
        is_typo = isinstance(key, str) and get_close_matches(key.upper(), known, cutoff=0.9)
        if is_typo:
            raise SettingsFault(f"{where}: {unknown_message('key', key, known)}")
        if not has_own_codec:
            raise SettingsFault(
                f"{where}: {unknown_message('key', key, known)} Remove the key, or keep "
                "django-redis for this alias if it is one of its extensions."
            )
    return raw


def _check_client(path: object, where: str) -> None:
    if path is None or path in _DJANGO_REDIS_CLIENTS:
        return
    alternative = _CLIENT_ALTERNATIVES.get(
        str(path).rpartition(".")[2], "to change a method, subclass the cache backend"
    )
    raise SettingsFault(
        f"{where}['CLIENT_CLASS'] is {short_repr(path)}, which Concord cannot run. Remove it or "
        f"use {_DJANGO_REDIS_CLIENTS[0]!r}; {alternative}."
    )


_NEAR_KEYS = ("MAX_ENTRIES", "MAX_BYTES")


def choice(
    kind: type[Choice], top: Mapping[str, object], key: str, default: Choice, where: str
) -> Choice:
    """The member of `kind` that an option names."""
    value = top.get(key, default)
    require_known("choice", value, [str(each) for each in kind], f"{where}[{key!r}]")
    return kind(str(value))
