"""Parses and validates `COORDINATION["STORES"]`, the servers that hold Concord's data."""

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from types import MappingProxyType
from urllib.parse import quote

from coordination.kernel.settings import validators
from coordination.kernel.settings.logins import login_part
from coordination.kernel.settings.validators import SettingsError
from coordination.kernel.settings.values import (
    DATABASE,
    RABBITMQ,
    REDIS,
    REDIS_SCHEMES,
    ZOOKEEPER,
    StoreSettings,
)
from coordination.kernel.settings.zookeeper import SECURITY_OPTIONS, parse_security
from coordination.kernel.urls import (
    canonical,
    hosts_of,
    join_url,
    redact,
    safe_repr,
    split_url,
    wrong_scheme,
)

BACKENDS = (REDIS, DATABASE, ZOOKEEPER, RABBITMQ)
_SERVER_KEYS = ("BACKEND", "LOCATION", "USING", "OPTIONS")
STORE_KEYS = (*_SERVER_KEYS, "PREFIX", "DURABILITY")
_TIMEOUTS = ("CONNECT", "DEADLINE")
STORE_OPTIONS: Mapping[str, tuple[str, ...]] = {
    REDIS: (*_TIMEOUTS, "USERNAME", "PASSWORD"),
    DATABASE: (*_TIMEOUTS, "LOCATION"),
    ZOOKEEPER: (*_TIMEOUTS, "SESSION", *SECURITY_OPTIONS),
    RABBITMQ: (*_TIMEOUTS, "USERNAME", "PASSWORD"),
}
CACHE_SERVER_OPTIONS = (*_TIMEOUTS, "DB")
"""The OPTIONS keys allowed for a Redis store that uses the server of an alias in CACHES."""

_SYNONYMS = {"valkey": REDIS, "amqp": RABBITMQ, "pyamqp": RABBITMQ}
_DATABASE_BACKEND = re.compile(r"postgres(ql)?|sqlite3?|db|django\.db\.backends\..*", re.IGNORECASE)
_CACHE_BACKENDS = ("django.core.cache.", "django_redis.", "django_valkey.", "coordination.caches.")
_INVALID_ZNODE = re.compile(r"[\x00-\x1f\x7f]|(?:^|/)\.\.?(?:/|$)")
# Without separators, no prefix contains another. RabbitMQ's 255 bytes for a name limit the length.
_PREFIX = re.compile(r"/?([A-Za-z0-9][A-Za-z0-9_-]{0,31})[:./]?")

CacheServer = Callable[[str, int | None], tuple[str, Mapping[str, object]]]
"""A function that returns the Redis URL and the store options for an alias in CACHES.

Its second argument is a Redis database number to use instead of the cache's own, or None.
"""


def parse_stores(
    raw: object, where: str, cache_server: CacheServer | None
) -> Mapping[str, StoreSettings]:
    """Parse STORES into the settings of each alias."""
    entries = validators.single(raw)
    if not isinstance(entries, Mapping) or not entries:
        raise SettingsError(
            f"{where} must be a dict with at least one store, not {validators.shape(raw)}."
        )
    if any(
        validators.match(key, _SERVER_KEYS) and not isinstance(value, Mapping)
        for key, value in entries.items()
    ):
        raise SettingsError(
            f"{where} must map aliases to stores, but it directly holds the keys of one store. "
            f"Put them under an alias: {{'redis': {{'BACKEND': …}}}}."
        )
    stores = {}
    for typed, entry in entries.items():
        store = _store(typed, entry, f"{where}[{safe_repr(typed)}]", cache_server)
        if store.alias in stores:
            raise SettingsError(f"{where} names {store.alias!r} twice. Remove one entry.")
        stores[store.alias] = store
    return MappingProxyType(stores)


def _store(
    typed: object, raw: object, where: str, cache_server: CacheServer | None
) -> StoreSettings:
    alias = typed.strip() if isinstance(typed, str) else ""
    if alias.startswith("-") or not alias.replace("-", "_").isidentifier():
        raise SettingsError(
            f"{where}: a store's alias must be letters, digits, '_' and '-', and start with a "
            "letter."
        )
    if isinstance(raw, str) and not raw.strip():
        raise SettingsError(
            f"{where} is empty. Set it to the server's URL or to a dict; if it comes from an "
            "environment variable, set that variable."
        )
    is_url = isinstance(raw, str) and "://" in raw
    table = validators.table({"LOCATION": raw} if is_url else raw, where, STORE_KEYS)
    store = _server(alias, table, where, cache_server)
    if _is_memory_enough(table, store.backend, f"{where}['DURABILITY']"):
        store = replace(store, is_memory_enough=True)
    if (typed_prefix := validators.single(table.get("PREFIX"))) is None:
        return store
    prefix = _prefix(typed_prefix, store.backend, f"{where}['PREFIX']")
    return replace(store, options=MappingProxyType({**store.options, "store_prefix": prefix}))


def _is_memory_enough(table: Mapping[str, object], backend: str, where: str) -> bool:
    """Validate a store's DURABILITY, and return whether it is "memory"."""
    typed = validators.optional(table, "DURABILITY", None)
    if typed is None:
        return False
    if backend in (DATABASE, ZOOKEEPER, RABBITMQ):
        raise SettingsError(f"{where} is only for Redis stores. Remove it.")
    if validators.match(typed, ("memory",)) is None:
        raise SettingsError(
            f"{where} is {safe_repr(typed)}, but a store's only choice is 'memory', which accepts "
            "that Redis can forget messages, counters and values. Remove the key to require an "
            "append-only file or a replica."
        )
    return True


def _prefix(typed: object, backend: str, where: str) -> str:
    """Validate a store's PREFIX, and return it without a separator."""
    if backend == DATABASE:
        raise SettingsError(
            f"{where} is only for Redis, ZooKeeper and RabbitMQ. Remove it, and give each project "
            "its own database."
        )
    match = _PREFIX.fullmatch(typed.strip()) if isinstance(typed, str) else None
    if match is None or match[1] == "concord":
        raise SettingsError(
            f"{where} is {safe_repr(typed)}, but a prefix has 1 to 32 characters from A-Z, a-z, "
            "0-9, '_' and '-', starts with a letter or a digit, and is not 'concord'. Write a name "
            "such as 'shop-staging', or None for no prefix."
        )
    return match[1]


def _server(
    alias: str, table: Mapping[str, object], where: str, cache_server: CacheServer | None
) -> StoreSettings:
    """Parse the keys that choose a store's server and say how to connect to it."""
    backend = _backend(table, where)
    if backend == REDIS and "USING" in table and cache_server is not None:
        return _store_on_cache_server(alias, table, where, cache_server)
    if "USING" in table and backend != DATABASE:
        raise SettingsError(
            f"{where}['USING'] is for the database backend (an alias in DATABASES) or the redis "
            "backend (an alias in CACHES), and this store cannot use it. Remove 'USING', and put "
            "this store's address in 'LOCATION'."
        )
    if "LOCATION" in table and backend == DATABASE:
        raise SettingsError(
            f"{where}['LOCATION'] is not for the database backend; use 'USING'. Set 'USING' to "
            "the database's alias in DATABASES."
        )
    if backend not in BACKENDS:
        return _custom_store(alias, backend, table, where)
    options = validators.section(table, "OPTIONS", where, STORE_OPTIONS[backend])
    location, parsed = "", _client_options(options, f"{where}['OPTIONS']")
    if backend == ZOOKEEPER:
        location = _zookeeper_location(table, where)
        if options.keys() & SECURITY_OPTIONS:
            parsed["security"] = parse_security(options, f"{where}['OPTIONS']")
    elif backend != DATABASE:
        location = _with_login(_url(table, backend, where), options, where)
    return StoreSettings(
        alias=alias,
        backend=backend,
        location=location,
        using=validators.text(table, "USING", "default", where) if backend == DATABASE else "",
        options=MappingProxyType(parsed),
    )


def _backend(table: Mapping[str, object], where: str) -> str:
    """Validate and return the BACKEND of one entry of STORES.

    If BACKEND is missing, it is inferred from a Redis or RabbitMQ URL in LOCATION.
    """
    location = validators.single(table.get("LOCATION"))
    if "BACKEND" not in table and isinstance(location, str):
        if canonical(location).startswith(REDIS_SCHEMES):
            return REDIS
        if canonical(location).startswith(("amqp://", "amqps://")):
            return RABBITMQ
        raise SettingsError(
            f"{where} has no 'BACKEND', and {redact(location.strip())!r} is not the URL of a Redis "
            f"or RabbitMQ server. Set 'BACKEND' to one of {', '.join(BACKENDS)}."
        )
    backend = validators.dotted_path(table, "BACKEND", None, where)
    where = f"{where}['BACKEND']"
    if _DATABASE_BACKEND.fullmatch(backend):
        raise SettingsError(
            f"{where} is {safe_repr(backend)}. Write 'database' for PostgreSQL and SQLite, and "
            "set 'USING' to the database's alias in DATABASES."
        )
    if "." not in backend or not all(part.isidentifier() for part in backend.split(".")):
        name = _SYNONYMS.get(backend.lower(), backend)
        return validators.choice("backend", name, BACKENDS, where)
    if backend.startswith(_CACHE_BACKENDS):
        raise SettingsError(
            f"{where} is {backend!r}, which is a cache backend and belongs in CACHES. For a store "
            "on Redis, write 'redis'."
        )
    return backend


def _custom_store(
    alias: str, backend: str, table: Mapping[str, object], where: str
) -> StoreSettings:
    """Parse the settings of a store whose BACKEND is a custom class.

    That class interprets LOCATION and OPTIONS itself.
    """
    options = table.get("OPTIONS") or {}
    if not isinstance(options, Mapping):
        raise SettingsError(f"{where}['OPTIONS'] must be a dict, not {validators.shape(options)}.")
    return StoreSettings(
        alias=alias,
        backend=backend,
        location=validators.text(table, "LOCATION", None, where),
        options=MappingProxyType(dict(options)),
    )


def _store_on_cache_server(
    alias: str, table: Mapping[str, object], where: str, cache_server: CacheServer
) -> StoreSettings:
    """Return the settings of a Redis store that reuses the server and login of a Django cache."""
    if "LOCATION" in table:
        raise SettingsError(f"{where} has both 'USING' and 'LOCATION'; remove one of them.")
    cache = validators.text(table, "USING", None, where)
    options = validators.section(table, "OPTIONS", where, CACHE_SERVER_OPTIONS)
    database = validators.as_number(validators.single(options.get("DB")))
    if database is not None and (type(database) is not int or database < 0):
        raise SettingsError(
            f"{where}['OPTIONS']['DB'] must be the number of a Redis database, not "
            f"{safe_repr(database)}."
        )
    try:
        location, inherited = cache_server(cache, database)
    except SettingsError as error:
        raise SettingsError(f"{where}['USING']: {error}") from None
    return StoreSettings(
        alias=alias,
        backend=REDIS,
        location=location,
        cache=cache,
        options=MappingProxyType({**inherited, **_client_options(options, f"{where}['OPTIONS']")}),
    )


def _client_options(options: Mapping[str, object], where: str) -> dict[str, object]:
    """Parse the timeouts and the SQLite lock file's LOCATION from a store's OPTIONS.

    Options that are not set are left out, because each store's client has its own defaults.
    """
    parsed: dict[str, object] = {
        f"{key.lower()}_ms": validators.duration(options, key, 0, where)
        for key in (*_TIMEOUTS, "SESSION")
        if not validators.is_blank(options.get(key, ""))
    }
    if not validators.is_blank(options.get("LOCATION", "")):
        # The lock file of a store on SQLite. Another spelling would be another set of locks.
        parsed["location"] = str(options["LOCATION"])
    return parsed


def _url(table: Mapping[str, object], backend: str, where: str) -> str:
    typed = table.get("LOCATION")
    if isinstance(typed, list | tuple) and len(typed) > 1:
        fix = "its primary, its Sentinels or one node of its cluster"
        raise SettingsError(
            f"{where}['LOCATION'] must be one URL, not a list of {len(typed)}. If the store has "
            f"several servers, give the URL of {fix if backend == REDIS else 'its load balancer'}."
        )
    url = canonical(validators.text(table, "LOCATION", None, where))
    if backend == REDIS and not url.startswith(REDIS_SCHEMES):
        raise SettingsError(f"{where}['LOCATION'] {wrong_scheme(url, REDIS_SCHEMES)}")
    return url


def _with_login(url: str, options: Mapping[str, object], where: str) -> str:
    """Return `url` with the USERNAME and PASSWORD from `options` inserted, percent-encoded."""
    parsed = split_url(url)
    parts = {"USERNAME": parsed.username or "", "PASSWORD": parsed.password or ""}
    given = {key: options[key] for key in parts if options.get(key) not in (None, "")}
    if not given or "://" not in url:
        return url
    for key in given:
        value = login_part(given, key, f"{where}['OPTIONS']")
        if parts[key]:
            raise SettingsError(
                f"{where} has a {key.lower()} in both 'LOCATION' and 'OPTIONS'. Remove one."
            )
        parts[key] = quote(value, safe="")
    netloc = f"{parts['USERNAME']}:{parts['PASSWORD']}@{hosts_of(parsed)}"
    return join_url(parsed._replace(netloc=netloc))


def _zookeeper_location(table: Mapping[str, object], where: str) -> str:
    """Validate a ZooKeeper store's LOCATION and return it as `host:port,host:port/root`.

    LOCATION may be a string in that form or a list of hosts.
    """
    typed = table.get("LOCATION")
    if isinstance(typed, list | tuple | set | frozenset):
        hosts = [_zookeeper_host(host) for host in typed]
        if not all(isinstance(host, str) for host in hosts):
            raise SettingsError(f"{where}['LOCATION'] must be a list of host:port.")
        names = list(map(str, hosts))
        typed = ",".join(names if isinstance(typed, list | tuple) else sorted(names))
        table = {"LOCATION": typed}
    stripped = validators.text(table, "LOCATION", None, where)
    # The root may end with a space. Stripping that would move the store's locks.
    servers, slash, root = (typed if isinstance(typed, str) else stripped).partition("/")
    servers = ",".join(re.findall(r"[^\s,;]+", servers))
    root = root.rstrip("\r\n\t")
    if not servers or "://" in stripped or _INVALID_ZNODE.search(root):
        raise SettingsError(
            f"{where}['LOCATION'] must be host:port, or a comma-separated list of these, "
            f"optionally followed by a path; not {redact(stripped)!r}."
        )
    return f"{servers}{slash}{root}"


def _zookeeper_host(host: object) -> object:
    """Return a pair of host and port as ``host:port``. Return other values unchanged."""
    if isinstance(host, list | tuple) and len(host) == 2:
        return f"[{host[0]}]:{host[1]}" if ":" in str(host[0]) else f"{host[0]}:{host[1]}"
    return host
