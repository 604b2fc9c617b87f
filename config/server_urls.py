"""Turns the server URLs of the environment into settings for Django, Concord and Celery.

Celery reads fewer URL options than Concord, and by default it does not verify a TLS server. Each
URL is therefore parsed as a store's would be, and Celery gets the parts as separate settings.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from django.core.exceptions import ImproperlyConfigured
from environ import Env

from coordination.connections.rabbitmq.address import address_of
from coordination.connections.redis.address import is_redis, parse_sentinel_url
from coordination.connections.redis.opener import RedisOpener
from coordination.kernel.settings.values import REDIS_SCHEMES
from coordination.kernel.urls import (
    MALFORMED,
    canonical,
    hosts_of,
    join_url,
    split_url,
    wrong_scheme,
)


@dataclass(frozen=True, slots=True, repr=False)
class CeleryServer:
    """Celery's settings for a broker or a result backend."""

    url: str
    use_ssl: dict[str, Any] | None = None
    transport_options: dict[str, Any] = field(default_factory=dict)


def read_url[T](variable: str, parse: Callable[[str], T], default: str = "") -> T:
    """Parse the URL in the variable `X_URL`. If it has no password, `X_PASSWORD` can supply one."""
    url = canonical(Env().str(variable, default="") or default)
    if password := os.environ.get(variable.replace("_URL", "_PASSWORD")):
        parts = split_url(url)
        login = f"{parts.username or ''}:{parts.password or quote(password, safe='')}"
        url = join_url(parts._replace(netloc=f"{login}@{hosts_of(parts)}"))
    try:
        return parse(url)
    except ValueError as error:
        raise ImproperlyConfigured(f"{variable}: {error}") from None


def django_database(url: str) -> dict[str, Any]:
    """Return the DATABASES entry for a URL. Raises ValueError."""
    parts = split_url(url)
    try:
        # django-environ also takes other databases, and a password with an unescaped #.
        if parts.scheme not in Env.POSTGRES_FAMILY or "@" in parts.fragment:
            return dict(Env.db_url_config(url))
        # It misreads an encoded socket, a list with IPv6 or with some ports, and a missing path.
        servers = [urlsplit(f"//{host}") for host in hosts_of(parts).split(",")]
        ports = [str(server.port or "") for server in servers]
        rest = parts._replace(netloc="", path=parts.path.rstrip("/") or "/")
        entry: dict[str, Any] = Env.db_url_config(join_url(rest))
    except ValueError:
        raise ValueError(MALFORMED) from None
    user = unquote(parts.username or "")
    port = ",".join(ports) if any(ports) else ""
    return entry | {
        "NAME": entry["NAME"] or user,  # as in libpq
        "USER": user,
        "PASSWORD": unquote(parts.password or ""),
        "HOST": entry["HOST"] or ",".join(unquote(server.hostname or "") for server in servers),
        "PORT": int(port) if port.isdecimal() else port,
    }


def valid_redis_url(url: str) -> str:
    """Return the URL of a Redis or its Sentinels unchanged. Raises ValueError if it is invalid."""
    celery_redis(url)
    return url


def redis_database(url: str, number: int) -> str:
    """Return the URL of another database of the same Redis, with the same login and options."""
    parts = split_url(url)
    query = [(name, value) for name, value in parse_qsl(parts.query) if name != "db"]
    if parts.scheme == "unix":
        query.append(("db", str(number)))
    elif sentinel := parse_sentinel_url(url):
        parts = parts._replace(path=f"/{sentinel.service}/{number}")
    else:
        parts = parts._replace(path=f"/{number}")
    return join_url(parts._replace(query=urlencode(query, safe="/")))


def celery_redis(url: str) -> CeleryServer:
    """Return Celery's settings for a Redis URL. Raises ValueError."""
    if not is_redis(url):
        raise ValueError(f"The value {wrong_scheme(url, REDIS_SCHEMES)}")
    sentinel = parse_sentinel_url(url)
    opener = RedisOpener.of_url(url)
    options, tls = opener.arguments, _redis_tls(opener)
    login = _login(options.get("username") or "", options.get("password") or "")
    query = [pair for pair in parse_qsl(split_url(url).query) if pair[0] == "credential_provider"]
    if "path" in options:
        query.append(("virtual_host", str(options["db"])))
        path = quote(options["path"])
        return CeleryServer(f"redis+socket://{login}{path}?{urlencode(query)}")
    tail = f"/{options['db']}{'?' if query else ''}{urlencode(query)}"
    if sentinel is None:
        parts = split_url(url)
        return CeleryServer(f"{parts.scheme}://{login}{hosts_of(parts)}{tail}", tls)
    urls = [f"sentinel://{login}{hosts_of(split_url(each))}{tail}" for each in sentinel.sentinels]
    first = opener.sentinels[0]
    arguments = {
        "username": first.arguments.get("username"),
        "password": first.arguments.get("password"),
        "socket_timeout": 2,  # a silent Sentinel must leave time for the next one
        "ssl": first.uses_tls,
        **(_redis_tls(first) or {}),
    }
    return CeleryServer(
        ";".join(urls), tls, {"master_name": sentinel.service, "sentinel_kwargs": arguments}
    )


def celery_rabbitmq(url: str) -> CeleryServer:
    """Return Celery's settings for a RabbitMQ URL, or several with `;` between them.

    Raises ValueError.
    """
    urls, tls = [], []
    for each in filter(None, map(canonical, url.split(";"))):
        address = address_of(each)
        query = dict(pair for pair in parse_qsl(split_url(each).query) if pair[0] == "heartbeat")
        if address.login_method != "PLAIN":
            query["login_method"] = address.login_method
        urls.append(
            f"{'amqps' if address.tls else 'amqp'}://{_login(address.user, address.password)}"
            f"{address.options['host']}/{quote(address.virtual_host, safe='')}"
            f"{'?' if query else ''}{urlencode(query)}"
        )
        # kombu would replace a `server_hostname` of None, which turns the name check off.
        tls.append({k: v for k, v in (address.options["ssl"] or {}).items() if v is not None})
    if any(each != tls[0] for each in tls):
        raise ValueError(
            "Celery has one TLS setting for all brokers. Give each URL the same TLS options, with "
            "a server_name_indication that every certificate lists, or use a load balancer."
        )
    return CeleryServer(";".join(urls), tls[0] or None)


def _login(user: str, password: str) -> str:
    return f"{quote(user, safe='')}:{quote(password, safe='')}@" if user or password else ""


def _redis_tls(opener: RedisOpener) -> dict[str, Any] | None:
    tls = {name: value for name, value in opener.arguments.items() if name.startswith("ssl_")}
    return tls or None
