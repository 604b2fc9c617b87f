"""Where a URL of Redis leads."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, parse_qsl, quote, urlencode

from redis.connection import parse_url, to_bool

from coordination.kernel.settings import REDIS_SCHEMES
from coordination.kernel.urls import MALFORMED

SENTINEL_PORT = 26_379
_SENTINEL_PREFIX = "sentinel_"
_SEPARATOR = re.compile(r"\s*[;,]\s*(?=[a-z+]+://)")
_PORT = re.compile(r":\d+$")
_URL = re.compile(r"(?:([^:/?#]+):)?(?://([^/?#]*))?([^?#]*)(?:\?([^#]*))?(?:#(.*))?", re.DOTALL)
"""RFC 3986, appendix B; urllib's own refuses a list of hosts with an IPv6 address in it."""
_WATCHED = {"redis+sentinel": "redis", "rediss+sentinel": "rediss"}
"""Schemes of URLs that name Sentinels, and those of the servers behind them."""


def address_of(location: str) -> str:
    """Return the URL without user, password and query, fit for messages."""
    parts = _split(location)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"


def moved_to(location: str, host: str, port: int) -> str:
    """Return the URL of another server, with the same user, password and options."""
    parts = _split(location)
    login, at, _ = parts.netloc.rpartition("@")
    named = f"[{host}]" if ":" in host else host
    return parts._replace(netloc=f"{login}{at}{named}:{port}").geturl()


def identity_of(location: str) -> tuple[str, int]:
    """Return what two URLs of one Redis database have in common: its server and its number.

    A URL that cannot be read has nothing in common with another.
    """
    try:
        found = watched(location)
        options: dict[str, Any] = parse_url(found.location if found else location)  # type: ignore[no-untyped-call]
    except ValueError:
        return location, 0
    if found is not None:
        return " ".join((found.service, *sorted(found.sentinels))), int(options.get("db", 0))
    if "path" in options:
        return options["path"], int(options.get("db", 0))
    host = options.get("host", "localhost")
    host = "127.0.0.1" if host in {"localhost", "::1"} else host.lower()
    return f"{host}:{options.get('port', 6379)}", int(options.get("db", 0))


@dataclass(frozen=True, slots=True)
class Watched:
    """What ``redis+sentinel://user:word@one,two:26380/SERVICE/0`` says."""

    service: str
    """The Sentinels' name for the primary and its replicas."""
    location: str
    """The URL of the primary, but for its host."""
    sentinels: tuple[str, ...]
    """The URL of each."""


def watched(location: str) -> Watched | None:
    """Read the URL; None for one that leads to a server itself. Raises ValueError."""
    parts = _split(location)
    if parts.scheme not in _WATCHED:
        return None
    if "@" in parts.path + parts.fragment:
        raise ValueError(MALFORMED)
    service, _, database = parts.path.strip("/").partition("/")
    login, _, hosts = parts.netloc.rpartition("@")
    if not service or not all(hosts.split(",")):
        raise ValueError("The URL must be redis+sentinel://HOST,HOST,…/SERVICE/DATABASE.")
    scheme = _WATCHED[parts.scheme]
    given = dict(parse_qsl(parts.query))
    options = {name: given[name] for name in given if not name.startswith(_SENTINEL_PREFIX)}
    query = f"?{urlencode(options)}" if options else ""
    return Watched(
        service=service,
        location=f"{scheme}://{login}{'@' if login else ''}{service}/{database}{query}",
        sentinels=_sentinel_urls(scheme, hosts, given),
    )


def _sentinel_urls(scheme: str, hosts: str, given: Mapping[str, str]) -> tuple[str, ...]:
    """Return the URL of each Sentinel: the primary's options, overridden by ``sentinel_…``.

    With ``sentinel_ssl``, which turns TLS on or off, they inherit no TLS option of the primary.
    """
    own = {
        name.removeprefix(_SENTINEL_PREFIX): value
        for name, value in given.items()
        if name.startswith(_SENTINEL_PREFIX)
    }
    skipped: tuple[str, ...] = (_SENTINEL_PREFIX, "db", "credential_provider")
    if "ssl" in own:
        scheme = "rediss" if to_bool(own.pop("ssl")) else "redis"  # type: ignore[no-untyped-call]
        skipped += ("ssl_",)
    user, password = (quote(own.pop(name, ""), safe="") for name in ("username", "password"))
    login = f"{user}:{password}@" if user or password else ""
    options = {name: given[name] for name in given if not name.startswith(skipped)} | own
    query = f"?{urlencode(options)}" if options else ""
    return tuple(
        f"{scheme}://{login}{host}{'' if _PORT.search(host) else f':{SENTINEL_PORT}'}/{query}"
        for host in hosts.split(",")
    )


def is_redis(location: str) -> bool:
    """Tell whether a location is the URL of a Redis."""
    return location.startswith(REDIS_SCHEMES)


def listed(locations: object) -> Sequence[str]:
    """The URLs of Redis in a setting that has one location or several, maybe of other things."""
    if not isinstance(locations, list | tuple):
        locations = split_locations(str(locations))
    return [part for part in map(str, locations) if is_redis(part)]


def split_locations(text: str) -> list[str]:
    """Split a list of URLs, but not at a comma in a password or between the hosts of Sentinels."""
    return _SEPARATOR.split(text.strip())


def _split(location: str) -> SplitResult:
    return SplitResult(*_URL.findall(location)[0])
