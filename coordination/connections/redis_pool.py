"""Sockets to one Redis: opened by redis-py, used raw, never shared by two processes."""

import weakref
from collections.abc import Mapping
from typing import Any

import hiredis
from redis.connection import (
    AbstractConnection,
    Connection,
    SSLConnection,
    UnixDomainSocketConnection,
)
from redis.exceptions import RedisError

from coordination.connections.idle import Idle, Late, drop_late
from coordination.connections.redis_address import address_of, moved_to
from coordination.connections.redis_errors import RedisReplyError
from coordination.connections.redis_options import ConnectionOptions, parse_options
from coordination.connections.redis_wire import Wire, WireLost, left, reason

IDLE_MAX = 32
_CLASSES: Mapping[str, Any] = {
    "redis": Connection,
    "rediss": SSLConnection,
    "unix": UnixDomainSocketConnection,
}


class Pool(Idle[Wire, Late]):
    """The wires of this process to one Redis that are idle."""

    late_max = 8

    def __init__(
        self,
        location: str,
        *,
        connect_ms: int,
        protocol: int = 2,
        objects: Mapping[str, Any] | None = None,
    ) -> None:
        """Read the URL; nothing is opened. `protocol` is 2 or 3, of Redis's serialization.

        `objects` are the options of redis-py that a URL cannot hold.

        Raises:
            ValueError: the URL or an option in it is invalid.
        """
        self._options = parse_options(location, objects)
        self.address = address_of(location)
        self.location = location
        """The URL, with the password."""
        self._connect_ms, self._protocol, self._objects = connect_ms, protocol, objects
        self._idle_max = min(IDLE_MAX, self._options.max_connections or IDLE_MAX)
        try:
            self._connection(patience_s=1)
        except TypeError as error:
            raise ValueError(f"The URL has an option unknown to redis-py: {error}") from None
        super().__init__()
        # They do not know the pool. Left to the garbage collector, sockets might go before them.
        weakref.finalize(self, drop_late, self._late).atexit = False

    @property
    def database(self) -> int:
        """Its number."""
        return self._options.database

    @property
    def host(self) -> str:
        """The server's name or number."""
        host: str = self._options.socket.get("host", "localhost")
        return host

    def at(self, host: str, port: int) -> "Pool":
        """That of another server, which is reached in the same way."""
        location = moved_to(self.location, host, port)
        return Pool(
            location, connect_ms=self._connect_ms, protocol=self._protocol, objects=self._objects
        )

    def take(self, until: float) -> Wire:
        """Return a usable wire, opened now if none is idle.

        Raises:
            WireLost: the server could not be reached before ``until``.
            RedisReplyError: it refused the login or the database.
        """
        return self.take_idle() or self._open(until)

    def give_back(self, wire: Wire) -> None:
        """Keep a wire whose last reply was read for the next exchange."""
        if len(self._idle) < self._idle_max:
            self._idle.append(wire)
        else:
            wire.close()

    def forget(self) -> None:
        """In a forked child: let go of the parent's sockets without a word to the server."""
        # redis-py compares pids: here it closes the descriptor and sends no shutdown.
        self.drop()

    def _open(self, until: float) -> Wire:
        greeting = _greeting(self._options, protocol=self._protocol)
        try:
            place = self._place(until)
            patience_s = min(left(until), self._connect_ms / 1000)
            connection = self._connection(patience_s=patience_s, **place)
            connection.connect()  # type: ignore[no-untyped-call]
        except (RedisError, OSError) as error:
            raise WireLost(reason(error, "connecting")) from error
        wire = Wire(connection)
        try:
            wire.send(b"".join(map(hiredis.pack_command, greeting)), until)
            for command in greeting:
                reply = wire.read(until)
                # The name is only a label: an account that may not set it can still work.
                if isinstance(reply, RedisReplyError) and command[0] != "CLIENT":
                    raise reply
        except BaseException:
            wire.close()
            raise
        return wire

    def _place(self, until: float) -> Mapping[str, object]:
        """Options of redis-py where the URL does not say where to connect. Raises WireLost."""
        return {}

    def _connection(self, *, patience_s: float, **place: object) -> AbstractConnection:
        connection_class: type[AbstractConnection] = _CLASSES[self._options.scheme]
        return connection_class(
            **{
                **self._options.socket,
                **place,
                "socket_timeout": patience_s,
                "socket_connect_timeout": patience_s,
                "retry": None,
                "retry_on_timeout": False,
                # We greet the server ourselves: redis-py gives each step of it the whole deadline.
                "redis_connect_func": _say_nothing,
                # Else it looks up its own version on the disk, for each connection.
                "driver_info": None,
            }
        )


def _greeting(options: ConnectionOptions, *, protocol: int) -> list[Any]:
    """Return the commands that set up a new connection. Raises WireLost."""
    try:
        credentials = options.credentials()
    except Exception as error:
        raise WireLost(f"the credential provider raised {type(error).__name__}") from error
    commands: list[Any] = []
    if credentials:
        commands.append(("AUTH", *credentials))
    if options.database:
        commands.append(("SELECT", options.database))
    if protocol != 2:
        commands.append(("HELLO", protocol))
    if options.client_name:
        commands.append(("CLIENT", "SETNAME", options.client_name))
    if options.scheme == "rediss" and not commands:
        # The reply draws out TLS's session tickets, which would make the wire look unclean.
        commands.append(("PING",))
    return commands


def _say_nothing(_: object) -> None:
    return None
