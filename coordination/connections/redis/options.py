"""Parses the options of a Redis URL, for both blocking and asyncio connections."""

import pkgutil
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from redis import CredentialProvider
from redis.connection import parse_url

from coordination.connections import tls
from coordination.kernel.suggestions import unknown_message
from coordination.kernel.urls import MALFORMED, is_well_formed, validate_host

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
    """Arguments for redis-py's connection class: the address and TLS."""
    database: int
    username: str
    password: str
    credential_provider: CredentialProvider | None
    client_name: str
    max_connections: int | None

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
    options: dict[str, Any] = parse_url(location)  # type: ignore[no-untyped-call]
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
    if isinstance(value, str):
        try:
            value = pkgutil.resolve_name(value)()
        except (ImportError, AttributeError, TypeError) as error:
            raise ValueError(f"The 'credential_provider' cannot be loaded: {error}.") from None
    if value is not None and not isinstance(value, CredentialProvider):
        raise ValueError(
            "The option 'credential_provider' must be a redis.CredentialProvider, not a "
            f"{type(value).__name__}."
        )
    return value
