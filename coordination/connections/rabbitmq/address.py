"""Parses a RabbitMQ URL into an address and connection options.

The query accepts the parameters of rabbitmq.com/docs/uri-query-parameters, and Celery's names for
them.
"""

import math
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from coordination.kernel.urls import MALFORMED, is_well_formed, validate_host

PORT, PORT_TLS = 5672, 5671
HEARTBEAT_S = 6
"""Each side closes the connection after two such intervals of silence."""
_UNSIGNED_SHORT_MAX = 65_535
_TIMEOUT_MAX = 2**32

_TLS_NAMES = {
    "cacertfile": "ssl_ca_certs",
    "certfile": "ssl_certfile",
    "keyfile": "ssl_keyfile",
    "verify": "ssl_cert_reqs",
    "server_name_indication": "ssl_server_hostname",
}
"""Pairs RabbitMQ's name for each TLS query parameter of a URL with Celery's name for it."""
_FILES = ("ca_certs", "certfile", "keyfile")
_VERIFY_MODES = {
    **dict.fromkeys(("verify_peer", "required", "cert_required"), ssl.CERT_REQUIRED),
    **dict.fromkeys(("optional", "cert_optional"), ssl.CERT_OPTIONAL),
    **dict.fromkeys(("verify_none", "none", "cert_none"), ssl.CERT_NONE),
}
_BOOLEANS = {"true": True, "1": True, "false": False, "0": False}
_LOGIN_METHODS = {name: name.upper() for name in ("plain", "amqplain", "external")}


@dataclass(frozen=True, slots=True)
class RabbitMQAddress:
    """A broker, one of its virtual hosts, and the options for connecting to it."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    virtual_host: str
    tls: bool
    tls_options: Mapping[str, Any] = field(default_factory=dict)
    """Arguments for py-amqp that override the default verification against the system's CAs."""
    login_method: str = "PLAIN"
    heartbeat_s: int = HEARTBEAT_S
    connect_ms: int | None = None
    channel_max: int = _UNSIGNED_SHORT_MAX
    ignored: tuple[str, ...] = ()
    """Query parameters that have no effect."""

    @property
    def host_and_port(self) -> str:
        """The address for error messages, without credentials."""
        return f"{self.host}:{self.port}"

    @property
    def files(self) -> list[str]:
        """The paths of the certificate and key files."""
        return [self.tls_options[name] for name in _FILES if name in self.tls_options]

    @property
    def options(self) -> dict[str, Any]:
        """The keyword arguments for py-amqp's `Connection`."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        tls = {"server_hostname": self.host, "cert_reqs": ssl.CERT_REQUIRED, **self.tls_options}
        return {
            "host": f"{host}:{self.port}",
            "userid": self.user,
            "password": self.password,
            "virtual_host": self.virtual_host,
            "ssl": tls if self.tls else False,
            "login_method": self.login_method,
            "heartbeat": self.heartbeat_s,
        }


def address_of(url: str) -> RabbitMQAddress:
    """Parse an ``amqp://`` or ``amqps://`` URL. Raises ValueError, without showing the password."""
    if not url.lower().startswith(("amqp://", "amqps://")):
        raise ValueError("The location must be an amqp:// or amqps:// URL.")
    if re.search(r"[;,]\s*(?:py)?amqps?://", url, re.IGNORECASE):
        raise ValueError(
            "The location must be one URL. For a cluster, use the URL of its load balancer."
        )
    if not is_well_formed(url):
        raise ValueError(MALFORMED)
    parts = urlsplit(url)
    validate_host(parts.hostname)
    # If a parameter is repeated, the first counts. Each is removed from the dict as it is read.
    query = dict(reversed(parse_qsl(parts.query)))
    tls = _uses_tls(parts.scheme, query)
    login = "auth_mechanism" if "auth_mechanism" in query else "login_method"
    address = RabbitMQAddress(
        host=parts.hostname or "localhost",
        port=parts.port or (PORT_TLS if tls else PORT),
        user=unquote(parts.username or "guest"),
        password=unquote(parts.password or "guest"),
        virtual_host=unquote(parts.path[1:]) or "/",
        tls=tls,
        tls_options=_tls_options(query),
        login_method=_choice(query, login, _LOGIN_METHODS, default="PLAIN"),
        heartbeat_s=_unsigned_short(query, "heartbeat", default=HEARTBEAT_S),
        connect_ms=_connect_ms(query),
        channel_max=_unsigned_short(query, "channel_max", default=0) or _UNSIGNED_SHORT_MAX,
        ignored=tuple(sorted(query)),
    )
    if any("@" in value for value in query.values()):
        raise ValueError(MALFORMED)  # the parameter is probably the rest of a password
    return address


def _uses_tls(scheme: str, query: dict[str, str]) -> bool:
    """Return whether TLS is on: by the scheme or, as in Celery, by an ``ssl`` parameter."""
    tls = _choice(query, "ssl", _BOOLEANS, default=False) or scheme == "amqps"
    tls = tls or any(name.startswith("ssl_") for name in query)
    if not tls and (names := sorted(query.keys() & _TLS_NAMES.keys())):
        raise ValueError(
            f"The parameter {names[0]!r} is for TLS: begin the URL with amqps://, or remove it."
        )
    return tls


def _tls_options(query: dict[str, str]) -> dict[str, Any]:
    if names := sorted(query.keys() & {"password", "ssl_password"}):
        raise ValueError(
            f"The parameter {names[0]!r} is not supported. If it is the password of a TLS key, "
            "use a key file that is not encrypted. If it is the login password, put it before the "
            "host in the URL."
        )
    verify = "verify" if "verify" in query else "ssl_cert_reqs"
    mode = _choice(query, verify, _VERIFY_MODES, default=ssl.CERT_REQUIRED)
    for name in query.keys() & _TLS_NAMES.keys():
        query[_TLS_NAMES[name]] = query.pop(name)
    options: dict[str, Any] = {
        name: query.pop(f"ssl_{name}")
        for name in (*_FILES, "server_hostname", "ciphers")
        if f"ssl_{name}" in query
    }
    if "keyfile" in options and "certfile" not in options:
        raise ValueError("The parameter 'keyfile' needs 'certfile' as well.")
    if mode != ssl.CERT_REQUIRED:
        options["cert_reqs"] = mode
    checks_name = _choice(query, "ssl_check_hostname", _BOOLEANS, default=True)
    if not checks_name or mode == ssl.CERT_NONE or options.get("server_hostname") == "disable":
        options["server_hostname"] = None  # py-amqp verifies the name whenever it has one
    return options


def _choice[T](query: dict[str, str], name: str, choices: Mapping[str, T], *, default: T) -> T:
    if name not in query:
        return default
    value = query.pop(name).lower()
    if value not in choices:
        raise ValueError(f"The parameter {name!r} must be one of {', '.join(choices)}.")
    return choices[value]


def _unsigned_short(query: dict[str, str], name: str, *, default: int) -> int:
    value = query.pop(name, str(default))
    if not value.isdecimal() or int(value) > _UNSIGNED_SHORT_MAX:
        raise ValueError(f"The parameter {name!r} must be a whole number from 0 to 65535.")
    return int(value)


def _connect_ms(query: dict[str, str]) -> int | None:
    for name, unit, ms in (("connection_timeout", "ms", 1), ("connect_timeout", "seconds", 1000)):
        if name in query:
            value = query.pop(name)
            if not value.replace(".", "", 1).isdecimal() or not 0 < float(value) < _TIMEOUT_MAX:
                raise ValueError(
                    f"The parameter {name!r} must be a positive number of {unit}, below "
                    f"{_TIMEOUT_MAX}."
                )
            return math.ceil(float(value) * ms)
    return None
