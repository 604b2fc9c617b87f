"""Reads from an entry of CACHES which Redis it names, without running any of the site's code."""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

import redis
from django.conf import settings

from coordination.connections.redis.address import (
    SENTINEL_PORT,
    TLS_FILE_OPTIONS,
    Address,
    host_and_port,
    is_redis,
    parse_sentinel_url,
    redis_urls_in,
    split_locations,
)
from coordination.connections.redis.cache_opener import CacheServer
from coordination.connections.redis.options import is_of_library, library_url, typed
from coordination.kernel.settings.validators import SettingsError, as_flag, as_number, fold_keys
from coordination.kernel.settings.values import REDIS_SCHEMES
from coordination.kernel.urls import canonical, hosts_of, split_url, wrong_scheme

_CLASS_OPTIONS: Final = ("CONNECTION_POOL_CLASS", "REDIS_CLIENT_CLASS", "PARSER_CLASS")
_ARGUMENT_OPTIONS: Final = ("USERNAME", "PASSWORD", "SOCKET_TIMEOUT", "SOCKET_CONNECT_TIMEOUT")
CONNECTION_OPTIONS: Final = (
    *_ARGUMENT_OPTIONS,
    "CONNECTION_POOL_KWARGS",
    "REDIS_CLIENT_KWARGS",
    "SENTINELS",
    "SENTINEL_KWARGS",
    "REPLICA_READ_ONLY",
    "CLOSE_CONNECTION",
    "CONNECTION_FACTORY",
    *_CLASS_OPTIONS,
)
"""The keys of OPTIONS that concern the connection."""
DJANGO_REDIS_KEYS: Final = ("CLIENT_CLASS", "PICKLE_VERSION", *CONNECTION_OPTIONS)

_DJANGO_BACKEND: Final = "django.core.cache.backends.redis.RedisCache"
_CONCORD: Final = "coordination."
_DJANGO_REDIS_MARKS: Final = (*DJANGO_REDIS_KEYS, "IGNORE_EXCEPTIONS")
_FACTORY: Final = "django_redis.pool.ConnectionFactory"
_HOSTS: Final = re.compile(r"[\w.:\[\]\s,-]+")


@dataclass(frozen=True, slots=True)
class CacheConnection:
    """The URL and options with which a `RedisStore` connects to the Redis of a CACHES entry."""

    location: str
    """A URL that identifies the server and the database. It has no credentials."""
    options: Mapping[str, object]
    """The `RedisStore` options: ``server``, and any of ``deadline_ms``, ``connect_ms`` and
    ``protocol`` that the entry sets.
    """


def connection_of(
    entry: Mapping[str, Any], *, where: str, database: int | None = None
) -> CacheConnection:
    """Return the URL and options of a `RedisStore` for an entry of Django's CACHES.

    If LOCATION lists several servers, only the first (the primary) is used, because a replica may
    lag.

    Args:
        entry: the cache's LOCATION and OPTIONS, and optionally its BACKEND.
        where: the entry's path for messages, such as `CACHES['default']`.
        database: a database number to use in place of the entry's.

    Raises:
        SettingsError: the entry is invalid or unsupported. The message holds no password.
    """
    options = _django_redis_options(entry, where)
    location = _primary(entry.get("LOCATION"), options, where)
    arguments = {key.lower(): options[key] for key in _ARGUMENT_OPTIONS if options.get(key)}
    arguments |= _mapping(options, "CONNECTION_POOL_KWARGS", f"{where}['OPTIONS']")
    _mapping(options, "SENTINEL_KWARGS", f"{where}['OPTIONS']")
    try:
        if _asks_for_tls(arguments) and location.startswith(("redis:", "redis+")):
            location = location.replace("redis", "rediss", 1)
        sentinel = parse_sentinel_url(location)
        library_url(sentinel.location if sentinel else location)
        hosts = [] if sentinel else _sentinel_hosts(options)
        addresses = tuple(map(_sentinel_address, hosts))
        is_own = has_own_factory(options)
        server = CacheServer(
            location=location,
            options=options if is_own else _for_library_factory(options, arguments, addresses),
            has_own_factory=is_own,
            sentinels=addresses,
            database=database,
        )
        identity = _identity(location, hosts, arguments, options, database)
        return CacheConnection(identity, {**_limits(arguments), "server": server})
    except ValueError as error:
        raise SettingsError(f"{where}: {error}") from None


def has_own_factory(options: Mapping[str, Any]) -> bool:
    """Return whether a Concord cache with these OPTIONS connects through the site's own factory."""
    return not is_of_library(_factory_of(options, backend=_CONCORD))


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


def _django_redis_options(entry: Mapping[str, Any], where: str) -> Mapping[str, Any]:
    """Return an entry's OPTIONS as django-redis names them, with the factory that applies."""
    options = _mapping(entry, "OPTIONS", where)
    if entry.get("BACKEND") == _DJANGO_BACKEND:
        # Django passes these to redis-py's pool, as django-redis's plain factory does.
        own = ("serializer", "pool_class")
        arguments = {name: value for name, value in options.items() if name not in own}
        pool = options.get("pool_class")
        path = f"{pool.__module__}.{pool.__qualname__}" if isinstance(pool, type) else pool
        options = {"CONNECTION_POOL_KWARGS": arguments, "CONNECTION_POOL_CLASS": path}
        return {**options, "CONNECTION_FACTORY": _FACTORY}
    options = fold_keys(options, _DJANGO_REDIS_MARKS, f"{where}['OPTIONS']")
    if (parser := options.get("PARSER_CLASS")) and not is_of_library(parser):
        raise SettingsError(
            f"{where}['OPTIONS']['PARSER_CLASS'] would be bypassed, because Concord reads the "
            "replies itself. Remove it."
        )
    given = {key: value for key, value in options.items() if value or key not in _CLASS_OPTIONS}
    return {
        **given,
        "CONNECTION_FACTORY": _factory_of(options, backend=str(entry.get("BACKEND", _CONCORD))),
    }


def _factory_of(options: Mapping[str, Any], *, backend: str) -> str:
    if path := options.get("CONNECTION_FACTORY"):
        return str(path)
    # The site's factory may be meant for another server than that of a new Concord cache.
    if backend.startswith(_CONCORD) and options.keys().isdisjoint(_DJANGO_REDIS_MARKS):
        return _FACTORY
    return str(getattr(settings, "DJANGO_REDIS_CONNECTION_FACTORY", _FACTORY))


def _for_library_factory(
    options: Mapping[str, Any], arguments: Mapping[str, Any], sentinels: Sequence[Address]
) -> dict[str, Any]:
    """Return the options for one of django-redis's factories. A site's own gets them as written.

    The libraries' other classes differ only in what Concord does itself: it queries the Sentinels,
    limits the connections and reads the replies. Text is accepted for any value, as in a URL.
    """
    own = {key: options.get(key) for key in _CLASS_OPTIONS}
    own = {key: path for key, path in own.items() if path and not is_of_library(path)}
    if "REDIS_CLIENT_CLASS" in own:
        own["REDIS_CLIENT_KWARGS"] = options.get("REDIS_CLIENT_KWARGS") or {}
    pool = {
        name: value
        for name, value in typed(arguments).items()
        if name != "ssl" and (value is not None or name == "ssl_cert_reqs")
    }
    if is_of_library(getattr(pool.get("connection_class"), "__module__", "")):
        del pool["connection_class"]  # The URL's scheme selects it.
    # A site's pool may need the arguments that only the factory for Sentinel passes.
    factory = options["CONNECTION_FACTORY"] if "CONNECTION_POOL_CLASS" in own else _FACTORY
    return own | {
        "CONNECTION_FACTORY": factory,
        "SENTINELS": sentinels,
        "CONNECTION_POOL_KWARGS": pool,
        "SENTINEL_KWARGS": options.get("SENTINEL_KWARGS"),
    }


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


def _asks_for_tls(arguments: Mapping[str, Any]) -> bool:
    cls = arguments.get("connection_class")
    is_tls_class = isinstance(cls, type) and issubclass(cls, redis.SSLConnection)
    return is_tls_class or bool(as_flag(arguments.get("ssl")))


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


def _identity(
    location: str,
    sentinel_hosts: Sequence[str],
    arguments: Mapping[str, Any],
    options: Mapping[str, Any],
    database: int | None,
) -> str:
    """Return a URL that names the server, the database and the TLS files.

    The scheme, the hosts, the path and the database number are stored in the marks by which a moved
    store is recognized, so their spelling must not change.
    """
    parts = split_url(location)
    scheme, hosts, path = parts.scheme, hosts_of(parts), parts.path
    query = {name: value for name, value in arguments.items() if value is not None}
    if scheme != "unix" and path.strip("/").rpartition("/")[2].isdecimal():
        query.pop("db", None)  # In redis-py, the URL's path overrides an argument.
    query |= parse_qsl(parts.query)
    if database is not None:
        query["db"] = database
    if sentinel_hosts:
        scheme, path = f"{scheme}+sentinel", f"/{parts.hostname}{path or '/'}"
        hosts = ",".join(sentinel_hosts)
        of_sentinels = options.get("SENTINEL_KWARGS") or {}
        query |= {f"sentinel_{name}": value for name, value in of_sentinels.items() if value}
        query["sentinel_ssl"] = str(bool(as_flag(of_sentinels.get("ssl")))).lower()
    files = (*TLS_FILE_OPTIONS, *(f"sentinel_{name}" for name in TLS_FILE_OPTIONS))
    query = {name: query[name] for name in query if name in ("db", "sentinel_ssl", *files)}
    return f"{scheme}://{hosts}{path}{'?' if query else ''}{urlencode(query)}"


def _sentinel_hosts(options: Mapping[str, Any]) -> list[str]:
    """Return each of SENTINELS as a URL names it."""
    if "SENTINELS" not in options:
        return []
    sentinels = options["SENTINELS"]
    pairs = sentinels if isinstance(sentinels, list | tuple) else ()
    hosts = [sentinels] if isinstance(sentinels, str) else pairs
    if hosts and all(isinstance(host, str) and _HOSTS.fullmatch(host) for host in hosts):
        return re.findall(r"[^\s,]+", ",".join(hosts))
    if not pairs or not all(isinstance(pair, list | tuple) and len(pair) == 2 for pair in pairs):
        raise ValueError("OPTIONS['SENTINELS'] must be a list of (host, port) or of host:port.")
    return [host_and_port(str(host), port) for host, port in pairs]


def _sentinel_address(text: str) -> Address:
    parts = split_url(f"redis://{text}")
    try:
        return parts.hostname or "", parts.port or SENTINEL_PORT
    except ValueError:
        raise ValueError("Each port in OPTIONS['SENTINELS'] must be an integer.") from None
