"""Has a pool of redis-py open each connection, within a deadline and without its retries.

The pool, its connection class and its credential provider may be the site's own. They connect and
log in, and `RedisConnection` then sends the commands.
"""

import copy
import traceback
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Final, Self
from urllib.parse import urlsplit

import redis

from coordination.connections import tls
from coordination.connections.redis.address import (
    TLS_FILE_OPTIONS,
    Address,
    host_and_port,
    parse_sentinel_url,
)
from coordination.connections.redis.connection import (
    RedisConnection,
    RedisConnectionLost,
    describe_failure,
)
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.handshake_socket import HandshakeSocket
from coordination.connections.redis.options import (
    is_of_library,
    library_url,
    refuse_overrides,
    safe_arguments,
    unknown_option,
)
from coordination.connections.redis.redis_py_patches import ConnectAttempt
from coordination.kernel.urls import MALFORMED

_TRANSPORT_METHODS: Final = (
    "send_command",
    "send_packed_command",
    "read_response",
    "pack_command",
    "pack_commands",
)
_DISCOVERY_METHODS: Final = ("get_master_address", "discover_master", "check_master_state")
_TIMEOUTS: Final = ("socket_timeout", "socket_connect_timeout")
_HANDSHAKE_READ_BYTES: Final = 1_024
# RESP2 has no push messages. The name of the library costs a round trip, and a permission.
_PLAIN_HANDSHAKE: Final[Mapping[str, Any]] = (
    {"protocol": 2, "driver_info": None}
    if redis.VERSION >= (7, 2)
    else {"protocol": 2, "lib_name": None, "lib_version": None}
    if redis.VERSION >= (5,)
    else {}
)


class RedisOpener:
    """How to connect and log in to one Redis server, or to the other servers of its store."""

    def __init__(
        self,
        pool: Any,
        url: str,
        *,
        sentinels: Sequence[Self] = (),
        service: str = "",
        database: int | None = None,
    ) -> None:
        """Check a pool, without connecting or changing it.

        Args:
            pool: redis-py's pool.
            url: the URL from which it was built.
            sentinels: the Sentinels that know the server's address, if there are any.
            service: the server's name at the Sentinels, if the pool does not have it.
            database: a database number to use in place of the pool's.

        Raises:
            ValueError: an option cannot work. The message holds no option's value.
        """
        self._pool = pool
        self._class = _connection_class(pool, url)
        self.sentinels = sentinels
        self._service = service
        self.uses_tls = issubclass(self._class, redis.SSLConnection)
        self.arguments = safe_arguments(pool, url)
        """The arguments of each connection, under redis-py's names."""
        if database is not None:
            self.arguments["db"] = database
        # The name is only a label, but redis-py gives up if the account may not set it.
        self.client_name = self.arguments.pop("client_name", None)
        self.max_connections: int = pool.max_connections
        if error := self._construction_error(self.arguments):
            # With an @ in the query, an option's name may be the middle of a password.
            raise ValueError(MALFORMED if "@" in urlsplit(url).query else self._describe(error))

    @classmethod
    def of_url(cls, location: str) -> Self:
        """Return the opener of a Redis or Sentinel URL. Raises like the constructor."""
        sentinel = parse_sentinel_url(location)
        url = library_url(sentinel.location if sentinel else location)
        pool = redis.ConnectionPool.from_url(url)
        if sentinel is None:
            return cls(pool, url)
        sentinels = [cls.of_url(each) for each in sentinel.sentinels]
        return cls(pool, url, sentinels=sentinels, service=sentinel.service)

    @property
    def address(self) -> Address:
        """The host and port that the pool names."""
        return self.arguments.get("host", "localhost"), self.arguments.get("port", 6379)

    @property
    def location(self) -> str:
        """The URL of the pool's TCP server, without credentials and options."""
        return f"{'rediss' if self.uses_tls else 'redis'}://{host_and_port(*self.address)}/"

    @property
    def service(self) -> str:
        """The name under which the Sentinels know the server."""
        return self._service or getattr(self._pool, "service_name", None) or self.address[0]

    @property
    def awaits_reply(self) -> bool:
        """Whether redis-py reads a reply while it opens a connection."""
        names = ("db", "username", "password", "credential_provider")
        return any(map(self.arguments.get, names))

    def open(self, address: Address | None, *, timeout_s: float, until: float) -> RedisConnection:
        """Connect within `timeout_s` to `address`, or else to the pool's, and log in by `until`.

        Raises:
            RedisConnectionLost: the server could not be reached in time.
            RedisReplyError: the server rejected the login or the database number.
        """
        files = [self.arguments[name] for name in TLS_FILE_OPTIONS if self.arguments.get(name)]
        if problem := tls.file_problem(
            files, has_password=bool(self.arguments.get("ssl_password"))
        ):
            raise RedisConnectionLost(problem)
        arguments = self.arguments | dict.fromkeys(_TIMEOUTS, timeout_s)
        if address is not None:
            arguments["host"], arguments["port"] = address
        attempt = ConnectAttempt(self._private_pool(arguments), until)
        try:
            return attempt.run()
        except BaseException as error:
            sock = attempt.abandon()
            if (translated := self._translate(error, sock, address)) is None:
                raise
            # The error of a site's code may quote a password.
            raise translated from (error if isinstance(error, redis.RedisError) else None)

    def explain(self, reason: str) -> RedisConnectionLost:
        """Return the error for a connection that could not be set up."""
        return RedisConnectionLost(tls.with_advice(reason) if self.uses_tls else reason)

    def _private_pool(self, arguments: Mapping[str, Any]) -> Any:
        """Return an empty copy of the pool, so that no call waits for a place or loses one."""
        pool = copy.copy(self._pool)
        # As text, because hiredis crashes if a signal handler raises while it formats a number.
        database = str(arguments.get("db") or "")
        own = {**_PLAIN_HANDSHAKE, "db": database, "socket_read_size": _HANDSHAKE_READ_BYTES}
        if issubclass(self._class, redis.sentinel.SentinelManagedConnection):
            address = arguments.get("host"), arguments.get("port")
            own["connection_pool"] = SimpleNamespace(
                is_master=True, check_connection=False, get_master_address=lambda: address
            )
        pool.connection_kwargs = {**arguments, **own}
        pool.reset()
        return pool

    def _construction_error(self, arguments: Mapping[str, Any]) -> Exception | None:
        try:
            self._private_pool(arguments).make_connection()
        except (TypeError, ValueError, AttributeError, redis.RedisError) as error:
            return error
        return None

    def _describe(self, error: Exception) -> str:
        if message := unknown_option(error, self.arguments, self._class):
            return message
        for name in self.arguments:
            others = {key: value for key, value in self.arguments.items() if key != name}
            if not self._construction_error(others):
                return f"redis-py rejects the value of the option {name!r}. Correct it."
        return f"The 'connection_class' raised {type(error).__name__} for these options."

    def _translate(
        self, error: BaseException, sock: HandshakeSocket | None, address: Address | None
    ) -> Exception | None:
        """Return Concord's error for a failed attempt, or None for an interruption."""
        if not isinstance(error, Exception) or isinstance(error, RedisConnectionLost):
            return None
        functions = {
            frame.f_code.co_name for frame, _line in traceback.walk_tb(error.__traceback__)
        }
        if "get_credentials" in functions:
            return RedisConnectionLost(
                f"the credential provider raised {type(error).__name__}, so the connection to "
                "Redis could not be authenticated"
            )
        if isinstance(error, redis.RedisError | OSError | UnicodeError):  # the last: host a..b
            if sock is not None and (reply := sock.error_reply(error)):
                return RedisReplyError(reply)
            where = "" if address is None else f" to {address[0]}:{address[1]}"
            cause = error.__context__ if isinstance(error, redis.RedisError) else None
            cause = cause if isinstance(cause, OSError) else error
            return self.explain(
                describe_failure(cause, "reading" if sock else f"connecting{where}")
            )
        if is_of_library(self._class.__module__) and is_of_library(type(self._pool).__module__):
            return None
        return RedisConnectionLost(f"the pool or connection class raised {type(error).__name__}")


def _connection_class(pool: Any, url: str) -> type:
    """Return a pool's connection class. Raises ValueError if Concord cannot work with them."""
    cls = pool.connection_class
    if not isinstance(cls, type) or not hasattr(cls, "_connect"):
        raise ValueError("The option 'connection_class' must be a connection class of redis-py.")
    if url.startswith("rediss") and not issubclass(cls, redis.SSLConnection):
        raise ValueError(
            "The URL asks for TLS, but the 'connection_class' would connect without it. Derive "
            "that class from redis.SSLConnection."
        )
    refuse_overrides(cls, _TRANSPORT_METHODS, option="connection_class")
    refuse_overrides(type(pool), _DISCOVERY_METHODS, option="CONNECTION_POOL_CLASS")
    if manager := getattr(pool, "sentinel_manager", None):
        refuse_overrides(type(manager), _DISCOVERY_METHODS, option="sentinel_manager")
    return cls
