"""Translates a django-redis entry of CACHES into the URL and options of a `RedisStore`."""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

from redis import Connection, SSLConnection, UnixDomainSocketConnection
from redis.sentinel import SentinelManagedConnection, SentinelManagedSSLConnection

from coordination.connections.redis.address import (
    is_redis,
    parse_sentinel_url,
    redis_urls_in,
    split_locations,
)
from coordination.connections.redis.options import IGNORED_OPTIONS, TLS_OPTIONS
from coordination.connections.redis.sentinel.pool import make_pool
from coordination.kernel.settings.validators import (
    SettingsError,
    as_flag,
    as_number,
    fold_keys,
)
from coordination.kernel.settings.values import REDIS_SCHEMES
from coordination.kernel.urls import (
    MALFORMED,
    canonical,
    hosts_of,
    is_well_formed,
    split_url,
    wrong_scheme,
)

_CLASS_OPTIONS = (
    *("CONNECTION_FACTORY", "CONNECTION_POOL_CLASS", "REDIS_CLIENT_CLASS", "PARSER_CLASS"),
)
CONNECTION_OPTIONS = (
    *("USERNAME", "PASSWORD", "SOCKET_TIMEOUT", "SOCKET_CONNECT_TIMEOUT"),
    *("CONNECTION_POOL_KWARGS", "REDIS_CLIENT_KWARGS", "SENTINELS", "SENTINEL_KWARGS"),
    *("REPLICA_READ_ONLY", "CLOSE_CONNECTION", *_CLASS_OPTIONS),
)
"""The keys of OPTIONS that concern the connection; `connection_of` reads or safely ignores them."""

_DJANGO_BACKEND = "django.core.cache.backends.redis.RedisCache"
_HOSTS = re.compile(r"[\w.:\[\]\s,-]+")
_OBJECT_OPTIONS = ("credential_provider", "socket_keepalive_options")
_TLS_CLASSES = (SSLConnection, SentinelManagedSSLConnection)
_PLAIN_CLASSES = (Connection, UnixDomainSocketConnection, SentinelManagedConnection)


@dataclass(frozen=True, slots=True)
class CacheConnection:
    """The URL and options with which a `RedisStore` connects to the Redis of a CACHES entry."""

    location: str = field(repr=False)
    """A URL with the credentials and TLS options in it."""
    options: Mapping[str, object]
    """The `RedisStore` options that the CACHES entry sets.

    The possible keys are the timeouts ``deadline_ms`` and ``connect_ms``, the Redis ``protocol``
    version, and ``objects`` (the redis-py options that a URL cannot hold).
    """


def connection_of(
    entry: Mapping[str, Any], *, where: str, database: int | None = None
) -> CacheConnection:
    """Translate an entry of Django's CACHES into the URL and options of a `RedisStore`.

    If an option is set in several places, the precedence is that of django-redis: the URL, then the
    connection pool's arguments, then OPTIONS. If LOCATION lists several servers, only the first
    (the primary) is used, because a replica may lag. REDIS_CLIENT_KWARGS has no effect, as in
    django-redis, which passes its client a pool that is already configured.

    Args:
        entry: the cache's LOCATION and OPTIONS, and optionally its BACKEND.
        where: the entry's path for messages, such as `CACHES['default']`.
        database: a database number to use in place of the entry's.

    Raises:
        SettingsError: the entry is invalid or unsupported. The message holds no
            password.
    """
    options = _mapping(entry, "OPTIONS", where)
    if entry.get("BACKEND") != _DJANGO_BACKEND:
        options = fold_keys(options, ("CLIENT_CLASS", *CONNECTION_OPTIONS), f"{where}['OPTIONS']")
    location = _primary(entry.get("LOCATION"), options, where)
    _check_classes(options, f"{where}['OPTIONS']")
    arguments = _pool_arguments(entry.get("BACKEND"), options, f"{where}['OPTIONS']")
    objects = {name: arguments.pop(name) for name in _OBJECT_OPTIONS if name in arguments}
    try:
        limits = _limits(arguments)
        if arguments or database is not None or "SENTINELS" in options or "is_master=" in location:
            location = _merged(location, arguments, options, database)
        make_pool(location, connect_ms=1, objects=objects)
    except ValueError as error:
        raise SettingsError(f"{where}: {error}") from None
    return CacheConnection(location, {**limits, "objects": objects} if objects else limits)


def locations_of(entry: Mapping[str, Any]) -> Sequence[str]:
    """Return the Redis URLs in a CACHES entry, whatever its backend.

    If Concord supports the entry's OPTIONS, they are merged into the first URL, because they may
    select the database number.
    """
    written = redis_urls_in(entry.get("LOCATION") or ())
    try:
        return [connection_of(entry, where="CACHES").location, *written[1:]] if written else []
    except SettingsError:
        return written


def _mapping(table: Mapping[str, Any], key: str, where: str) -> Mapping[str, Any]:
    value = table.get(key) or {}
    if not isinstance(value, Mapping):
        raise SettingsError(f"{where}[{key!r}] must be a dict, not a {type(value).__name__}.")
    return value


def _primary(raw: object, options: Mapping[str, Any], where: str) -> str:
    locations = split_locations(raw) if isinstance(raw, str) else raw
    if (
        not isinstance(locations, list | tuple)
        or not locations
        or not isinstance(locations[0], str)
    ):
        raise SettingsError(
            f"{where}['LOCATION'] must be the URL of a Redis, or a list of URLs with the primary "
            "first."
        )
    if len(locations) > 1 and str(options.get("CLIENT_CLASS")).endswith("ShardClient"):
        raise SettingsError(
            f"{where} spreads its keys over {len(locations)} servers with ShardClient, which is "
            "not supported. Use one server, or the URL of a Redis Cluster."
        )
    primary = canonical(locations[0])
    if not is_redis(primary):
        raise SettingsError(f"{where}['LOCATION'] {wrong_scheme(primary, REDIS_SCHEMES)}")
    return primary


def _check_classes(options: Mapping[str, Any], where: str) -> None:
    """Raise SettingsError if the cache's OPTIONS name a custom connection class.

    Concord opens its own connections, so it would silently ignore that class.
    """
    for key in _CLASS_OPTIONS:
        path = options.get(key)
        if path and not str(path).startswith(("redis.", "django_redis.")):
            raise SettingsError(
                f"{where}[{key!r}] is {path!r}, but Concord opens its own connections and cannot "
                "use this class. Remove it, and describe the connection in LOCATION and "
                "CONNECTION_POOL_KWARGS (with 'credential_provider' for rotating passwords)."
            )


def _pool_arguments(backend: object, options: Mapping[str, Any], where: str) -> dict[str, Any]:
    """Return the keyword arguments that the cache's backend gives to redis-py's pool."""
    if backend == _DJANGO_BACKEND:
        arguments = {
            name: value
            for name, value in options.items()
            if name not in ("serializer", "pool_class")
        }
    else:
        keys = ("USERNAME", "PASSWORD", "SOCKET_TIMEOUT", "SOCKET_CONNECT_TIMEOUT")
        arguments = {key.lower(): options[key] for key in keys if options.get(key)}
        arguments |= _mapping(options, "CONNECTION_POOL_KWARGS", where)
    return _without_none(arguments)


def _without_none(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments without those whose value is None.

    The exception is `ssl_cert_reqs=None`, which turns certificate verification off and becomes
    "none".
    """
    return {
        name: "none" if value is None else value
        for name, value in arguments.items()
        if value is not None or name == "ssl_cert_reqs"
    }


def _limits(arguments: Mapping[str, Any]) -> dict[str, object]:
    limits: dict[str, object] = {}
    for name, key in (("socket_timeout", "deadline_ms"), ("socket_connect_timeout", "connect_ms")):
        seconds: Any = as_number(arguments.get(name))
        if seconds is None:
            continue
        if type(seconds) not in (int, float) or not 0 < seconds < math.inf:
            raise ValueError(f"{name.upper()} must be a positive number of seconds.")
        limits[key] = math.ceil(seconds * 1000)
    if arguments.get("protocol") in (3, "3"):
        limits["protocol"] = 3
    return limits


def _merged(
    location: str, arguments: dict[str, Any], options: Mapping[str, Any], database: int | None
) -> str:
    """Merge a cache's LOCATION, connection pool arguments and SENTINELS into one Redis URL."""
    if parse_sentinel_url(location) is None and not is_well_formed(location):
        raise ValueError(MALFORMED)
    parts = split_url(location)
    scheme, hosts, path = parts.scheme, hosts_of(parts), parts.path
    if _uses_tls(arguments) and scheme.partition("+")[0] == "redis":
        scheme = scheme.replace("redis", "rediss", 1)
    merged = _as_query(arguments)
    if scheme != "unix" and path.strip("/").rpartition("/")[2].isdecimal():
        merged.pop("db", None)  # in redis-py, the URL's path overrides an argument
    merged |= parse_qsl(parts.query)
    merged.pop("is_master", None)
    if database is not None:
        merged["db"] = str(database)
    # Put the credentials before the host, because Sentinels inherit the query's options.
    user = parts.username or quote(merged.get("username", ""), safe="")
    password = parts.password or quote(merged.get("password", ""), safe="")
    merged = {name: merged[name] for name in merged if name not in ("username", "password")}
    if "SENTINELS" in options and "+" not in scheme:
        scheme, path = f"{scheme}+sentinel", f"/{parts.hostname}{path or '/'}"
        hosts = _sentinel_hosts(options["SENTINELS"])
        merged |= _sentinel_query(_mapping(options, "SENTINEL_KWARGS", "OPTIONS"))
    login = f"{user}:{password}@" if user or password else ""
    return f"{scheme}://{login}{hosts}{path}{'?' if merged else ''}{urlencode(merged)}"


def _uses_tls(arguments: Mapping[str, Any]) -> bool:
    connection_class = arguments.get("connection_class", Connection)
    if connection_class not in (*_TLS_CLASSES, *_PLAIN_CLASSES):
        raise ValueError(
            f"The 'connection_class' {connection_class!r} is not supported, because Concord opens "
            "its own connections. Remove it; for TLS, begin LOCATION with rediss://."
        )
    return bool(as_flag(arguments.get("ssl"))) or connection_class in _TLS_CLASSES


def _as_query(arguments: Mapping[str, Any]) -> dict[str, str]:
    skipped = ("ssl", "connection_class", "check_connection", *IGNORED_OPTIONS)
    return {name: _as_text(value) for name, value in arguments.items() if name not in skipped}


def _as_text(value: object) -> str:
    if isinstance(value, list | tuple):  # of ssl.VerifyFlags, which redis-py reads by name
        return ",".join(getattr(flag, "name", str(flag)) for flag in value)
    if isinstance(value, bytes):
        return value.decode()
    return str(value.value if isinstance(value, Enum) else value)


def _sentinel_hosts(sentinels: object) -> str:
    pairs = sentinels if isinstance(sentinels, list | tuple) else ()
    hosts = [sentinels] if isinstance(sentinels, str) else pairs
    if hosts and all(isinstance(host, str) and _HOSTS.fullmatch(host) for host in hosts):
        return ",".join(re.findall(r"[^\s,]+", ",".join(hosts)))
    if not pairs or not all(isinstance(pair, list | tuple) and len(pair) == 2 for pair in pairs):
        raise ValueError("OPTIONS['SENTINELS'] must be a list of (host, port) or of host:port.")
    return ",".join(
        f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}" for host, port in pairs
    )


def _sentinel_query(arguments: Mapping[str, Any]) -> dict[str, str]:
    """Convert SENTINEL_KWARGS to ``sentinel_…`` query parameters.

    As in redis-py, the Sentinels do not inherit the primary's TLS settings.
    """
    if unsupported := sorted(arguments.keys() & {"credential_provider", "connection_pool"}):
        raise ValueError(
            f"OPTIONS['SENTINEL_KWARGS'][{unsupported[0]!r}] is not supported. Give the Sentinels "
            "a 'username' and a 'password' in SENTINEL_KWARGS instead."
        )
    encrypted = bool(as_flag(arguments.get("ssl")))
    wanted = ("username", "password", *(TLS_OPTIONS if encrypted else ()))
    given = _as_query(_without_none(arguments))
    query = {f"sentinel_{name}": given[name] for name in wanted if name in given}
    return {"sentinel_ssl": str(encrypted).lower(), **query}
