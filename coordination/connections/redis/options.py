"""Parses the options of a Redis URL, for both blocking and asyncio connections.

The options have redis-py's names and the defaults of its version 8. Its connection classes are not
used, because they keep the socket private, and older ones skip the check of the host name, send no
keepalives and lack some TLS options.
"""

from __future__ import annotations

import pkgutil
import socket
import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, unquote, urlsplit

from coordination.connections import tls
from coordination.kernel.suggestions import unknown_message
from coordination.kernel.urls import MALFORMED, is_well_formed, validate_host

if TYPE_CHECKING:
    from redis import CredentialProvider

TLS_OPTIONS = (
    *("ssl_ca_certs", "ssl_ca_data", "ssl_ca_path", "ssl_cert_reqs", "ssl_certfile"),
    *("ssl_check_hostname", "ssl_ciphers", "ssl_exclude_verify_flags"),
    *("ssl_include_verify_flags", "ssl_keyfile", "ssl_min_version", "ssl_password"),
)
TLS_FILE_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
IGNORED_OPTIONS = (
    *("socket_timeout", "socket_connect_timeout", "timeout", "health_check_interval"),
    *("retry", "retry_on_error", "retry_on_timeout", "protocol", "legacy_responses"),
    *("decode_responses", "encoding", "encoding_errors", "parser_class", "socket_read_size"),
    *("lib_name", "lib_version", "driver_info", "maint_notifications_config", "queue_class"),
)
"""redis-py options that are accepted but have no effect: Concord sets its own timeouts, never
retries, and does its own encoding and parsing.
"""
_TCP_OPTIONS = ("host", "port", "socket_keepalive", "socket_keepalive_options")
_COMMON_OPTIONS = (
    *("db", "username", "password", "credential_provider", "client_name", "max_connections"),
)
_OPTIONS_BY_SCHEME = {
    "redis": (*_COMMON_OPTIONS, *_TCP_OPTIONS),
    "rediss": (*_COMMON_OPTIONS, *_TCP_OPTIONS, *TLS_OPTIONS),
    "unix": (*_COMMON_OPTIONS, "path"),
}
_KEEPALIVE = {
    getattr(socket, name): value
    for name, value in {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}.items()
    if hasattr(socket, name)
}
_CERT_REQS = {
    spelling: mode
    for mode in ssl.VerifyMode
    for spelling in (mode.name, mode.name.removeprefix("CERT_"), str(mode.value))
}


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class ConnectionOptions:
    """How to connect and log in to one Redis server."""

    scheme: str
    """The URL's scheme: ``redis``, ``rediss`` or ``unix``."""
    socket: Mapping[str, Any]
    """The address, and the options for TCP and TLS, under redis-py's names."""
    database: int
    username: str
    password: str
    credential_provider: CredentialProvider | None
    client_name: str
    max_connections: int | None

    @property
    def address(self) -> tuple[str, int]:
        """The host and port of a TCP server."""
        return self.socket.get("host", "localhost"), self.socket.get("port", 6379)

    def credentials(self) -> tuple[str, ...]:
        """Return the arguments for Redis's AUTH command, or an empty tuple if there is no login.

        A credential provider is called each time, so a new connection gets the current token.
        """
        if self.credential_provider is not None:
            return tuple(self.credential_provider.get_credentials())
        if self.username:
            return self.username, self.password
        return (self.password,) if self.password else ()

    def tls_file_problem(self) -> str | None:
        """Describe the first TLS file that cannot be used, or return None."""
        paths = [self.socket[name] for name in TLS_FILE_OPTIONS if self.socket.get(name)]
        return tls.file_problem(paths, has_password="ssl_password" in self.socket)

    def tls_context(self) -> ssl.SSLContext | None:
        """Reload the TLS files, so that renewed certificates apply. Return None without TLS."""
        if self.scheme != "rediss":
            return None
        option = self.socket.get
        context = ssl.create_default_context()
        mode = option("ssl_cert_reqs", ssl.CERT_REQUIRED)
        context.check_hostname = mode != ssl.CERT_NONE and option("ssl_check_hostname", True)
        context.verify_mode = mode
        for flag in option("ssl_include_verify_flags", ()):
            context.verify_flags |= flag
        for flag in option("ssl_exclude_verify_flags", ()):
            context.verify_flags &= ~flag
        if certificate := option("ssl_certfile"):
            context.load_cert_chain(certificate, option("ssl_keyfile"), option("ssl_password"))
        if any(trusted := (option("ssl_ca_certs"), option("ssl_ca_path"), option("ssl_ca_data"))):
            context.load_verify_locations(*trusted)
        if version := option("ssl_min_version"):
            context.minimum_version = version
        if ciphers := option("ssl_ciphers"):
            context.set_ciphers(ciphers)
        return context

    def configure_tcp(self, sock: Any) -> None:
        """Turn off Nagle's algorithm on a connected socket, and turn on keepalives."""
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.socket.get("socket_keepalive", True):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name, value in self.socket.get("socket_keepalive_options", _KEEPALIVE).items():
                sock.setsockopt(socket.IPPROTO_TCP, name, value)


def parse_options(location: str, objects: Mapping[str, Any] | None = None) -> ConnectionOptions:
    """Parse a Redis URL into connection options, as redis-py and Celery do.

    `objects` holds further options whose values are Python objects, and so cannot be written in a
    URL.

    Raises:
        ValueError: the URL or one of its options is invalid. The message holds no
            password.
    """
    if not is_well_formed(location):
        raise ValueError(MALFORMED)
    parts = urlsplit(location)
    options = parse_url(location)
    if not {"db", "path"} & options.keys() and parts.path.strip("/"):
        # redis-py would silently use database 0, even if the location is a list of URLs.
        raise ValueError("The path of the URL must be the number of a database.")
    if options.get("db", 0) < 0:
        raise ValueError(f"The number of the database must be 0 or more, not {options['db']}.")
    if parts.scheme != "unix":
        validate_host(parts.hostname)
    elif "path" not in options:
        raise ValueError("The URL must name the socket's file, as in unix:///run/redis.sock.")
    if "socket_keepalive_options" in options:
        raise ValueError(
            "The option 'socket_keepalive_options' cannot be given in a URL, because its value "
            "is a dict."
        )
    options = {**(objects or {}), **options}
    for name in ("connection_class", *IGNORED_OPTIONS):
        options.pop(name, None)
    for name in options:
        if name not in _OPTIONS_BY_SCHEME[parts.scheme]:
            # With an @ in the query, the option's name may be the middle of a password.
            raise ValueError(MALFORMED if "@" in parts.query else _unsupported(name, parts.scheme))
    if "ssl_cert_reqs" in options:
        options["ssl_cert_reqs"] = _verify_mode(options["ssl_cert_reqs"])
    if "ssl_keyfile" in options and "ssl_certfile" not in options:
        raise ValueError("The option 'ssl_keyfile' needs 'ssl_certfile' as well.")
    return ConnectionOptions(
        scheme=parts.scheme,
        database=options.pop("db", 0),
        username=options.pop("username", ""),
        password=options.pop("password", ""),
        credential_provider=_credential_provider(options.pop("credential_provider", None)),
        client_name=options.pop("client_name", ""),
        max_connections=options.pop("max_connections", None),
        socket=options,
    )


def parse_url(location: str) -> dict[str, Any]:
    """Return the parts and the typed options of a Redis URL. Raises ValueError.

    This follows redis-py 8. Older versions decode the query twice, and leave TLS options as text.
    """
    parts = urlsplit(location)
    if parts.scheme not in _OPTIONS_BY_SCHEME or not location.startswith(f"{parts.scheme}://"):
        raise ValueError("The URL must begin with redis://, rediss:// or unix://.")
    options: dict[str, Any] = {}
    for name, (text, *_) in parse_qs(parts.query).items():
        convert, rule = _TYPES.get(name, (str, "text"))
        try:
            options[name] = convert(text)
        except KeyError, ValueError:
            raise ValueError(f"The option {name!r} must be {rule}.") from None
    quoted = {"username": parts.username, "password": parts.password}
    if parts.scheme == "unix":
        quoted["path"] = parts.path
    else:
        quoted["host"] = parts.hostname
        if parts.port:
            options["port"] = parts.port
        with suppress(ValueError):
            options.setdefault("db", int(unquote(parts.path).replace("/", "")))
    return options | {name: unquote(text) for name, text in quoted.items() if text}


def to_bool(text: str) -> bool:
    """Read a flag in a URL as redis-py does."""
    return text.lower() not in ("0", "f", "false", "n", "no")


def _verify_flags(text: str) -> list[ssl.VerifyFlags]:
    return [ssl.VerifyFlags[name.strip("[] ")] for name in text.split(",")]


_TYPES: Mapping[str, tuple[Callable[[str], object], str]] = {
    **dict.fromkeys(("db", "port", "max_connections", "ssl_min_version"), (int, "an integer")),
    **dict.fromkeys(("socket_timeout", "socket_connect_timeout", "timeout"), (float, "a number")),
    **dict.fromkeys(("socket_keepalive", "ssl_check_hostname"), (to_bool, "true or false")),
    **dict.fromkeys(
        ("ssl_include_verify_flags", "ssl_exclude_verify_flags"),
        (_verify_flags, "names of ssl.VerifyFlags, separated by commas"),
    ),
}


def _unsupported(name: str, scheme: str) -> str:
    if scheme != "rediss" and (name == "ssl" or name in TLS_OPTIONS):
        return f"The option {name!r} is for TLS: begin the URL with rediss://, or remove it."
    known = _OPTIONS_BY_SCHEME[scheme]
    return f"{unknown_message('option', name, known)} Correct the option or remove it."


def _verify_mode(value: str) -> ssl.VerifyMode:
    """Convert the `ssl_cert_reqs` option to an `ssl.VerifyMode`, or raise ValueError.

    Both redis-py's spelling (`required`) and Celery's (`CERT_REQUIRED`) are accepted.
    """
    mode = _CERT_REQS.get(value.upper())
    if mode is None:
        raise ValueError(
            "The option 'ssl_cert_reqs' must be required, optional or none (or CERT_REQUIRED, "
            "CERT_OPTIONAL or CERT_NONE)."
        )
    return mode


def _credential_provider(value: object) -> CredentialProvider | None:
    """Convert the `credential_provider` option to a CredentialProvider, or None if it is unset.

    The option may be an instance, as in redis-py, or the dotted path of a class, as in Celery.
    Raises ValueError if it is invalid.
    """
    if value is None:
        return None
    from redis import CredentialProvider

    if isinstance(value, str):
        try:
            value = pkgutil.resolve_name(value)()
        except (ImportError, AttributeError, TypeError) as error:
            raise ValueError(f"The 'credential_provider' cannot be loaded: {error}.") from None
    if not isinstance(value, CredentialProvider):
        raise ValueError(  # noqa: TRY004 - like every other invalid option
            "The option 'credential_provider' must be a redis.CredentialProvider, not a "
            f"{type(value).__name__}."
        )
    return value
