"""Parses the OPTIONS common to all cache backends. Each error names the path of the setting."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from enum import StrEnum
from typing import Any

from coordination.caches.client.ignored_options import check_options
from coordination.caches.core.types import NotifyMode, OnStale
from coordination.connections.redis.cache_settings import (
    CONNECTION_OPTIONS,
    DJANGO_REDIS_KEYS,
    has_own_factory,
)
from coordination.connections.redis.store import CONNECT_MS, DEADLINE_MS
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import (
    SettingsError,
    as_number,
    choice,
    count,
    dotted_path,
    duration,
    flag,
    fold_keys,
    is_blank,
    is_none,
    optional,
    table,
)
from coordination.kernel.suggestions import unknown_message

UNKNOWN_ALIAS_PATH = "CACHES[…]"
OPTIONS_PATH = f"{UNKNOWN_ALIAS_PATH}['OPTIONS']"
MAX_STALENESS_S = 0.25
ENTRIES_MAX = 10_000
BYTES_MAX = 64 * 1024 * 1024
VALUE_BYTES_MAX = 64 * 1024 * 1024
LEASE_S = 10.0
PICKLE = "coordination.caches.codec.PickleSerializer"
KEYS = (
    "MAX_STALENESS",
    "ON_STALE",
    "L1",
    "NOTIFY",
    "SERIALIZER",
    "COMPRESSOR",
    "VALUE_BYTES_MAX",
    "CONNECT",
    "DEADLINE",
    "PROTOCOL",
    "LEASE",
    "SERVE_STALE_FOR",
)
L1_KEYS = ("MAX_ENTRIES", "MAX_BYTES")
_DJANGO_REDIS_FLAGS = ("IGNORE_EXCEPTIONS", "CLOSE_CONNECTION")
_DJANGO_REDIS_PICKLE = "django_redis.serializers.pickle.PickleSerializer"
_DJANGO_REDIS_CLIENTS = (
    "django_redis.client.DefaultClient",
    "django_redis.client.default.DefaultClient",
    "django_redis.client.SentinelClient",
    "django_redis.client.sentinel.SentinelClient",
)
_CLIENT_ALTERNATIVES = {
    "HerdClient": "get_or_set() prevents stampedes, with OPTIONS['SERVE_STALE_FOR'] if wanted",
    "ShardClient": "to spread caches over several servers, put a Redis Cluster in LOCATION",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheOptions:
    """The parsed OPTIONS of one cache."""

    max_staleness_ms: int
    on_stale: OnStale
    near: bool
    """Whether processes keep local copies, which they do unless MAX_STALENESS is 0."""
    entries_max: int
    bytes_max: int
    notify: NotifyMode
    serializer: str
    compressor: str | None
    value_bytes_max: int
    connect_ms: int
    deadline_ms: int
    protocol: int
    lease_ms: int
    """How long `get_or_set` waits for another caller's computation before it computes the value
    itself.
    """
    serve_stale_ms: int
    """How long after its expiry `get_or_set` may return a value that is being recomputed."""
    backend_options: Mapping[str, object]
    """The options that only this cache's backend understands."""
    is_django_redis: bool
    """Whether OPTIONS has a key that is specific to django-redis.

    That is taken as a sign that this cache was migrated from django-redis.
    """
    raw: Mapping[str, object] = field(repr=False)
    """All of OPTIONS, which are passed to the serializer and the compressor."""
    server: object = field(repr=False)
    """The `CacheServer` that opens the connections."""


def parse_options(
    raw: object,
    *,
    backend_keys: Sequence[str] = (),
    where: str = OPTIONS_PATH,
    connection: Mapping[str, Any] | None = None,
) -> CacheOptions:
    """Parse the options. Raises a settings error if one is unknown or invalid.

    `backend_keys` are the additional options that the backend parses itself. `connection` holds the
    connection settings from django-redis options, which Concord's own options override.
    """
    options = _validate_keys(raw, where, (*KEYS, *DJANGO_REDIS_KEYS, *backend_keys))
    _check_client(options.get("CLIENT_CLASS"), where)
    limits = connection or {}
    pickler = _DJANGO_REDIS_PICKLE if "PICKLE_VERSION" in options else PICKLE
    max_staleness_ms = duration(options, "MAX_STALENESS", MAX_STALENESS_S, where, zero=True)
    sizes = table(optional(options, "L1", {}), f"{where}['L1']", L1_KEYS)
    protocol = as_number(optional(options, "PROTOCOL", limits.get("protocol", 2)))
    if protocol not in (2, 3):
        raise SettingsError(f"{where}['PROTOCOL'] must be 2 or 3, not {short_repr(protocol)}.")
    is_compressed = options.get("COMPRESSOR") and not is_none(options["COMPRESSOR"])
    parsed = CacheOptions(
        max_staleness_ms=max_staleness_ms or round(MAX_STALENESS_S * 1000),
        on_stale=parse_choice(OnStale, options, "ON_STALE", OnStale.BYPASS, where),
        near=max_staleness_ms > 0,
        entries_max=count(sizes, "MAX_ENTRIES", ENTRIES_MAX, f"{where}['L1']"),
        bytes_max=count(sizes, "MAX_BYTES", BYTES_MAX, f"{where}['L1']"),
        notify=parse_choice(NotifyMode, options, "NOTIFY", NotifyMode.AUTO, where),
        serializer=dotted_path(options, "SERIALIZER", pickler, where),
        compressor=dotted_path(options, "COMPRESSOR", None, where) if is_compressed else None,
        value_bytes_max=count(options, "VALUE_BYTES_MAX", VALUE_BYTES_MAX, where),
        connect_ms=duration(options, "CONNECT", limits.get("connect_ms", CONNECT_MS) / 1000, where),
        deadline_ms=duration(
            options, "DEADLINE", limits.get("deadline_ms", DEADLINE_MS) / 1000, where
        ),
        protocol=3 if protocol == 3 else 2,
        lease_ms=duration(options, "LEASE", LEASE_S, where),
        serve_stale_ms=duration(options, "SERVE_STALE_FOR", 0, where, zero=True),
        backend_options={key: options[key] for key in backend_keys if key in options},
        is_django_redis=not options.keys().isdisjoint((*DJANGO_REDIS_KEYS, "IGNORE_EXCEPTIONS")),
        raw=options,
        server=limits.get("server"),
    )
    if not parsed.near:
        _check_needs_no_copies(parsed, where)
    return parsed


def _check_needs_no_copies(options: CacheOptions, where: str) -> None:
    """Reject the options that act only on local copies, in a cache that keeps none."""
    uses_copies = {
        "L1": bool(options.raw.get("L1")),
        "ON_STALE": options.on_stale is OnStale.SERVE,
        "SERVE_STALE_FOR": options.serve_stale_ms > 0,
    }
    for key, is_set in uses_copies.items():
        if is_set:
            raise SettingsError(
                f"{where}['MAX_STALENESS'] is 0, which allows no local copies of values, so "
                f"{key!r} would be ignored. Remove one of the two options."
            )


def format_of(options: CacheOptions) -> tuple[str, str | None]:
    """Return the cache's (serializer, compressor), as dotted paths. None means no compression.

    Two `CACHES` aliases can read each other's values only if both parts match.
    """
    serializer, compressor = options.serializer, options.compressor
    is_identity = compressor == "django_redis.compressors.identity.IdentityCompressor"
    return (
        PICKLE if serializer == _DJANGO_REDIS_PICKLE else serializer,
        None if is_identity else compressor,
    )


def _validate_keys(raw: object, where: str, known: Sequence[str]) -> Mapping[str, object]:
    if not isinstance(raw, Mapping):
        # Do not show the value, which may contain a password.
        raise SettingsError(f"{where} must be a dict, not a {type(raw).__name__}.")
    options = {
        key: value
        for key, value in fold_keys(raw, known, where).items()
        if key not in known or key in CONNECTION_OPTIONS or not is_blank(value)
    }
    check_options(options, known, where)
    # As in django-redis, a project's own serializer, compressor or factory may have
    # options of its own.
    has_own_code = has_own_factory(options) or any(
        not str(options.get(key) or PICKLE).strip().startswith(("django_redis.", "coordination."))
        for key in ("SERIALIZER", "COMPRESSOR")
    )
    for key in options:
        if key in known:
            continue
        if key == "IGNORE_EXCEPTIONS":
            raise SettingsError(
                f"{where}[{key!r}] is not supported: ignoring Redis errors would hide lost writes "
                "in this backend. Remove it, or use coordination.caches.WriteNotifyCache, which "
                "supports this option."
            )
        is_typo = isinstance(key, str) and get_close_matches(key.upper(), known, cutoff=0.9)
        if is_typo:
            raise SettingsError(f"{where}: {unknown_message('key', key, known)}")
        if not has_own_code:
            raise SettingsError(
                f"{where}: {unknown_message('key', key, known)} Remove the key, or keep "
                "django-redis for this alias if the key enables a django-redis extension."
            )
    for key in _DJANGO_REDIS_FLAGS:
        if options.get(key) is not None:
            options[key] = flag(options, key, default=False, where=where)
    return options


def _check_client(path: object, where: str) -> None:
    if path is None or str(path).strip() in _DJANGO_REDIS_CLIENTS:
        return
    alternative = _CLIENT_ALTERNATIVES.get(
        str(path).rpartition(".")[2], "to change a method, subclass the cache backend"
    )
    raise SettingsError(
        f"{where}['CLIENT_CLASS'] is {short_repr(path)}, which Concord cannot run. Remove it or "
        f"use {_DJANGO_REDIS_CLIENTS[0]!r}; {alternative}."
    )


def parse_choice[Choice: StrEnum](
    kind: type[Choice], options: Mapping[str, object], key: str, default: Choice, where: str
) -> Choice:
    """Return the member of the enum `kind` that an option names."""
    names = [str(each) for each in kind]
    return kind(choice("choice", optional(options, key, default), names, f"{where}[{key!r}]"))
