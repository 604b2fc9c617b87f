"""Checks the options that a site gives to redis-py, and overrides those that Concord decides.

redis-py parses the options. Its errors may quote a password, so the messages here name only the
option. Every version of redis-py gets the safe defaults of version 8.
"""

import inspect
import pkgutil
import socket
import ssl
from collections.abc import Iterable, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

import redis

from coordination.kernel.suggestions import unknown_message
from coordination.kernel.urls import MALFORMED, is_well_formed, join_url, split_url, validate_host

IGNORED_OPTIONS: Final = (
    "socket_timeout",
    "socket_connect_timeout",
    "timeout",
    "health_check_interval",
    "retry",
    "retry_on_error",
    "retry_on_timeout",
    "protocol",
    "legacy_responses",
    "decode_responses",
    "encoding",
    "encoding_errors",
    "parser_class",
    "socket_read_size",
    "lib_name",
    "lib_version",
    "driver_info",
    "maint_notifications_config",
    "queue_class",
)
"""redis-py options that are accepted but have no effect: Concord sets its own timeouts, never
retries, and does its own encoding and parsing.
"""
_SENTINEL_OPTIONS: Final = ("is_master", "check_connection", "connection_pool")
"""Concord queries the Sentinels itself, and always for the primary."""
_MAINTENANCE_PREFIXES: Final = ("maint_notifications_", "oss_cluster_maint_", "orig_")
"""What a pool of redis-py 7 adds for push messages, which would pass for replies."""
_REFUSED_OPTIONS: Final = {
    "ssl_validate_ocsp": "it makes requests without a deadline",
    "ssl_validate_ocsp_stapled": "it makes requests without a deadline",
    "command_packer": "Concord encodes its commands itself",
}
_KEEPALIVE: Final = {
    getattr(socket, name): value
    for name, value in {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}.items()
    if hasattr(socket, name)
}
_CERT_REQS: Final = {
    spelling: mode
    for mode in ssl.VerifyMode
    for spelling in (mode.name, mode.name.removeprefix("CERT_"), str(mode.value))
}


def library_url(location: str) -> str:
    """Return a URL for redis-py. Raises ValueError for one that it would reject or misread."""
    if not is_well_formed(location):
        raise ValueError(MALFORMED)
    parts = split_url(location)
    if not location.startswith(("redis://", "rediss://", "unix://")):
        raise ValueError("The URL must begin with redis://, rediss:// or unix://.")
    unused = (*IGNORED_OPTIONS, *_SENTINEL_OPTIONS)
    used = [each for each in parts.query.split("&") if each.partition("=")[0] not in unused]
    parts = parts._replace(query="&".join(used))
    if "socket_keepalive_options" in typed(dict(parse_qsl(parts.query))):
        raise ValueError(
            "The option 'socket_keepalive_options' cannot be given in a URL, because its value "
            "is a dict."
        )
    options = redis.connection.parse_url(join_url(parts))
    if not {"db", "path"} & options.keys() and parts.path.strip("/"):
        # redis-py would silently use database 0, even if the location is a list of URLs.
        raise ValueError("The path of the URL must be the number of a database.")
    if parts.scheme != "unix":
        validate_host(parts.hostname)
    elif "path" not in options:
        raise ValueError("The URL must name the socket's file, as in unix:///run/redis.sock.")
    return join_url(parts)


def typed(options: Mapping[str, Any]) -> dict[str, Any]:
    """Convert the values that are text, as redis-py does in a URL. Raises ValueError."""
    parsers: dict[str, Any] = {"port": int, "ssl_min_version": int}
    parsers |= redis.connection.URL_QUERY_ARGUMENT_PARSERS
    converted = dict(options)
    for name, value in options.items():
        if isinstance(value, str) and name in parsers and name not in IGNORED_OPTIONS:
            try:
                converted[name] = parsers[name](value)
            except TypeError, ValueError:
                rule = "an integer" if parsers[name] is int else "written as in redis-py's URLs"
                raise ValueError(f"The option {name!r} must be {rule}.") from None
    return converted


def safe_arguments(pool: Any, url: str) -> dict[str, Any]:
    """Return the arguments with which a pool for `url` must connect. Raises ValueError."""
    if getattr(pool, "cache", None) is not None:
        raise ValueError(_refusal("cache_config", "Concord's replies do not pass through it"))
    arguments = {
        name: value
        for name, value in typed(pool.connection_kwargs).items()
        if name not in (*IGNORED_OPTIONS, *_SENTINEL_OPTIONS)
        and not name.startswith(_MAINTENANCE_PREFIXES)
    }
    for name, text in parse_qsl(split_url(url).query):
        if arguments.get(name) == unquote(text):
            arguments[name] = text  # Up to version 8.0, redis-py decodes a query twice.
    for name, reason in _REFUSED_OPTIONS.items():
        if arguments.get(name):
            raise ValueError(_refusal(name, reason))
    arguments["db"] = database = arguments.get("db") or 0
    if type(database) is not int or database < 0:
        raise ValueError("The number of the database must be 0 or more.")
    if provider := arguments.get("credential_provider"):
        login = {"username": None, "password": None}
        arguments |= login | {"credential_provider": _credential_provider(provider)}
    if "path" not in arguments:
        arguments["socket_keepalive"] = arguments.get("socket_keepalive") is not False
        if not isinstance(arguments.get("socket_keepalive_options"), Mapping):
            arguments["socket_keepalive_options"] = _KEEPALIVE
    if issubclass(pool.connection_class, redis.SSLConnection):
        arguments |= _tls_arguments(arguments)
    return arguments


def unknown_option(error: Exception, names: Iterable[str], connection_class: type) -> str | None:
    """Return the message for an option that has made a connection's constructor raise `error`."""
    known = {
        name
        for base in connection_class.__mro__[:-1]
        for name in inspect.signature(base.__init__).parameters  # type: ignore[misc]
    } - {"self", "args", "kwargs", *IGNORED_OPTIONS}
    name = next((name for name in names if name not in known and repr(name) in str(error)), None)
    if name is None:
        return None
    if name.startswith("ssl") and not issubclass(connection_class, redis.SSLConnection):
        return f"The option {name!r} is for TLS: begin the URL with rediss://, or remove it."
    return (
        f"{unknown_message('option', name, known)} Correct the option, remove it, or install a "
        f"redis-py that has it instead of {redis.__version__}."
    )


def refuse_overrides(cls: type, methods: Iterable[str], *, option: str) -> None:
    """Raise ValueError if a site's class replaces one of the methods that Concord never calls."""
    own = [base for base in cls.__mro__[:-1] if not is_of_library(base.__module__)]
    for method in methods:
        if any(method in vars(base) for base in own):
            raise ValueError(
                f"The class of {option!r} overrides {method}(), which Concord would bypass in "
                "order to keep its deadline. Remove the override, or use an entry without it."
            )


def is_of_library(path: object) -> bool:
    """Return whether a dotted path names a part of redis-py, django-redis or Python."""
    return str(path).partition(".")[0] in {"redis", "django_redis", "abc", "typing"}


def _refusal(name: str, reason: str) -> str:
    return f"The option {name!r} is not supported, because {reason}. Remove it."


def _tls_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Accept Celery's spelling of `ssl_cert_reqs`, and verify the host name by default."""
    mode = _CERT_REQS.get(str(arguments.get("ssl_cert_reqs", "required")).upper())
    if mode is None:
        raise ValueError(
            "The option 'ssl_cert_reqs' must be required, optional or none (or CERT_REQUIRED, "
            "CERT_OPTIONAL or CERT_NONE)."
        )
    if arguments.get("ssl_keyfile") and not arguments.get("ssl_certfile"):
        raise ValueError("The option 'ssl_keyfile' needs 'ssl_certfile' as well.")
    checks_host = mode != ssl.CERT_NONE and arguments.get("ssl_check_hostname", True)
    return {"ssl_cert_reqs": mode, "ssl_check_hostname": checks_host}


def _credential_provider(value: object) -> redis.CredentialProvider:
    """Return an instance, as in redis-py, or load the dotted path of a class, as in Celery."""
    if isinstance(value, str):
        try:
            value = pkgutil.resolve_name(value)()
        except (ImportError, AttributeError, TypeError, ValueError) as error:
            raise ValueError(
                f"The 'credential_provider' cannot be loaded, because of a {type(error).__name__}. "
                "Give the dotted path of a class that takes no arguments."
            ) from None
    if not isinstance(value, redis.CredentialProvider):
        raise ValueError(  # noqa: TRY004 - like every other invalid option
            "The option 'credential_provider' must be a redis.CredentialProvider, not a "
            f"{type(value).__name__}."
        )
    return value
