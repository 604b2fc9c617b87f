"""Parses, compares and redacts Redis URLs, including those of Sentinels."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import parse_qsl, quote, urlencode

from coordination.kernel.settings.values import REDIS_SCHEMES
from coordination.kernel.urls import MALFORMED, canonical, hosts_of, join_url, split_url

type Address = tuple[str, int]
"""A host and a port."""

TLS_FILE_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
SENTINEL_PORT = 26_379
_SENTINEL_PREFIX = "sentinel_"
_SEPARATOR = re.compile(r"\s*[;,]\s*(?=[a-z+]+://)", re.IGNORECASE)
_PORT = re.compile(r":\d+$")
_SENTINEL_SCHEMES = {"redis+sentinel": "redis", "rediss+sentinel": "rediss"}
"""Maps the scheme of a Sentinel URL to the scheme of the servers behind it."""


def address_of(location: str) -> str:
    """Return the URL without user, password and query, for messages."""
    parts = split_url(location)
    return f"{parts.scheme}://{hosts_of(parts)}{parts.path}"


def moved_to(location: str, host: str, port: int) -> str:
    """Return the Redis URL `location` with its host and port replaced.

    The user, password and options stay the same.
    """
    parts = split_url(location)
    login, at, _ = parts.netloc.rpartition("@")
    return parts._replace(netloc=f"{login}{at}{host_and_port(host, port)}").geturl()


def host_and_port(host: str, port: object) -> str:
    """Return a server as a URL names it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def identity_of(location: str) -> tuple[str, int]:
    """Return the server and database number of a Redis URL, for comparing it with other URLs.

    Two URLs of the same database give the same pair. A URL that cannot be parsed is returned as
    `(location, 0)`, so it matches only itself.
    """
    import redis  # The system checks import this module also in a site without Redis.

    try:
        sentinel = parse_sentinel_url(location)
        parts = split_url(sentinel.location if sentinel else location)
        query = [pair for pair in parse_qsl(parts.query) if pair[0] in ("db", "host", "port")]
        options = redis.connection.parse_url(join_url(parts._replace(query=urlencode(query))))
    except ValueError:
        return location, 0
    if sentinel is not None:
        return " ".join((sentinel.service, *sorted(sentinel.sentinels))), int(options.get("db", 0))
    if "path" in options:
        return options["path"], int(options.get("db", 0))
    host = options.get("host", "localhost")
    host = "127.0.0.1" if host in {"localhost", "::1"} else host.lower()
    return f"{host}:{options.get('port', 6379)}", int(options.get("db", 0))


@dataclass(frozen=True, slots=True)
class SentinelLocation:
    """The parts of ``redis+sentinel://user:password@one,two:26380/SERVICE/0``."""

    service: str
    """The service name under which the Sentinels monitor the Redis primary and its replicas."""
    location: str
    """The URL of the primary, with the service name in place of its host."""
    sentinels: tuple[str, ...]
    """The URL of each Sentinel."""


def parse_sentinel_url(location: str) -> SentinelLocation | None:
    """Parse a Sentinel URL. Return None for any other URL. Raises ValueError."""
    parts = split_url(location)
    if parts.scheme not in _SENTINEL_SCHEMES:
        return None
    if "@" in parts.path + parts.fragment:
        raise ValueError(MALFORMED)
    service, _, database = parts.path.strip("/").partition("/")
    login, _, hosts = parts.netloc.rpartition("@")
    if not service or not all(hosts.split(",")):
        raise ValueError("The URL must be redis+sentinel://HOST,HOST,…/SERVICE/DATABASE.")
    scheme = _SENTINEL_SCHEMES[parts.scheme]
    params = dict(parse_qsl(parts.query))
    options = {name: params[name] for name in params if not name.startswith(_SENTINEL_PREFIX)}
    query = f"?{urlencode(options)}" if options else ""
    return SentinelLocation(
        service=service,
        location=f"{scheme}://{login}{'@' if login else ''}{service}/{database}{query}",
        sentinels=_sentinel_urls(scheme, hosts, params),
    )


def _sentinel_urls(scheme: str, hosts: str, params: Mapping[str, str]) -> tuple[str, ...]:
    """Build a URL for each Sentinel in the comma-separated `hosts`.

    The Sentinels inherit the query options of the Redis primary, and a parameter with the prefix
    `sentinel_` overrides an option. If `sentinel_ssl` is given, it turns TLS on or off for the
    Sentinels, and they inherit none of the primary's TLS options.
    """
    overrides = {
        name.removeprefix(_SENTINEL_PREFIX): value
        for name, value in params.items()
        if name.startswith(_SENTINEL_PREFIX)
    }
    skipped: tuple[str, ...] = (_SENTINEL_PREFIX, "db", "credential_provider")
    if "ssl" in overrides:
        import redis

        scheme = "rediss" if redis.connection.to_bool(overrides.pop("ssl")) else "redis"
        skipped += ("ssl_",)
    user, password = (quote(overrides.pop(name, ""), safe="") for name in ("username", "password"))
    login = f"{user}:{password}@" if user or password else ""
    options = {name: params[name] for name in params if not name.startswith(skipped)} | overrides
    query = f"?{urlencode(options)}" if options else ""
    return tuple(
        f"{scheme}://{login}{host}{'' if _PORT.search(host) else f':{SENTINEL_PORT}'}/{query}"
        for host in hosts.split(",")
    )


def tls_files_of(location: str) -> list[str]:
    """Return the certificate and key files that a URL names, for its server or its Sentinels."""
    query = parse_qsl(split_url(location).query)
    return sorted(
        {path for name, path in query if name.removeprefix(_SENTINEL_PREFIX) in TLS_FILE_OPTIONS}
    )


def is_redis(location: str) -> bool:
    """Return whether a location is a Redis URL."""
    return location.startswith(REDIS_SCHEMES)


def redis_urls_in(locations: object) -> Sequence[str]:
    """Return the Redis URLs in a setting that holds one or more locations of any kind."""
    if not isinstance(locations, list | tuple):
        locations = split_locations(str(locations))
    return [url for part in locations if is_redis(url := canonical(str(part)))]


def split_locations(text: str) -> list[str]:
    """Split a string of several Redis URLs into the individual URLs.

    A comma inside a password, or between the hosts of one Sentinel URL, is not a separator.
    """
    return [url for url in _SEPARATOR.split(canonical(text)) if url]
