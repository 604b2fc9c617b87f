"""The pool of connections to one Redis server. It is never shared between processes."""

import weakref
from collections.abc import Mapping
from typing import Any

from coordination.connections import tls
from coordination.connections.idle_pool import AbandonedCall, IdlePool, drop_abandoned
from coordination.connections.redis.address import address_of, moved_to
from coordination.connections.redis.commands import Command, encode_commands
from coordination.connections.redis.connection import (
    RedisConnection,
    RedisConnectionLost,
    describe_failure,
    seconds_left,
)
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.options import ConnectionOptions, parse_options

IDLE_MAX = 32


class RedisPool(IdlePool[RedisConnection, AbandonedCall]):
    """This process's idle connections to one Redis server."""

    abandoned_max = 8

    def __init__(
        self,
        location: str,
        *,
        connect_ms: int,
        protocol: int = 2,
        objects: Mapping[str, Any] | None = None,
    ) -> None:
        """Parse the URL, without connecting. `protocol` is the RESP version, 2 or 3.

        `objects` are the redis-py options that a URL cannot hold.

        Raises:
            ValueError: the URL or one of its options is invalid.
        """
        self._options = parse_options(location, objects)
        self.address = address_of(location)
        self.location = location
        """The URL, including the password."""
        self._connect_ms, self._protocol, self._objects = connect_ms, protocol, objects
        self._idle_max = min(IDLE_MAX, self._options.max_connections or IDLE_MAX)
        super().__init__()
        # Abandoned calls do not refer to the pool. The garbage collector might finalize their
        # sockets first.
        weakref.finalize(self, drop_abandoned, self._abandoned).atexit = False

    @property
    def database(self) -> int:
        """The number of the Redis database."""
        return self._options.database

    @property
    def host(self) -> str:
        """The server's host name or IP address."""
        return self._options.address[0]

    def for_server(self, host: str, port: int) -> RedisPool:
        """Return a pool for another server, with the same credentials and options."""
        location = moved_to(self.location, host, port)
        return RedisPool(
            location, connect_ms=self._connect_ms, protocol=self._protocol, objects=self._objects
        )

    def acquire(self, until: float) -> RedisConnection:
        """Return an idle connection, or open a new one.

        Raises:
            RedisConnectionLost: the server could not be reached before ``until``.
            RedisReplyError: the server rejected the login or the database number.
        """
        return self.take_idle() or self._open(until)

    def try_connecting(self, until: float) -> None:
        """Ping the server on a new connection, and close it. Raises like `acquire`."""
        connection = self._open(until)
        try:
            connection.send(encode_commands([("PING",)]), until)
            check_handshake_reply(("PING",), connection.read(until))
        finally:
            connection.close()

    def release(self, connection: RedisConnection) -> None:
        """Return a connection to the pool. All its replies must have been read."""
        if len(self._idle) < self._idle_max:
            self._idle.append(connection)
        else:
            connection.close()

    def reset_after_fork(self) -> None:
        """Drop the parent's sockets in a forked child, without sending anything to the server."""
        self.drop()

    def _open(self, until: float) -> RedisConnection:
        if problem := self._options.tls_file_problem():
            raise RedisConnectionLost(problem)
        handshake = handshake_commands(self._options, protocol=self._protocol)
        address = self._resolve_address(until)
        try:
            timeout_s = min(seconds_left(until), self._connect_ms / 1000)
            connection = RedisConnection(self._options, address, timeout_s=timeout_s)
        except (OSError, ValueError) as error:  # ValueError: a host such as a..b
            where = "" if address == self._options.address else f" to {address[0]}:{address[1]}"
            raise self._setup_error(describe_failure(error, f"connecting{where}")) from error
        try:
            connection.send(encode_commands(handshake), until)
            for command in handshake:
                check_handshake_reply(command, connection.read(until))
        except RedisConnectionLost as lost:
            connection.close()
            raise self._setup_error(str(lost)) from lost
        except BaseException:
            connection.close()
            raise
        return connection

    def _setup_error(self, reason: str) -> RedisConnectionLost:
        uses_tls = self._options.scheme == "rediss"
        return RedisConnectionLost(tls.with_advice(reason) if uses_tls else reason)

    def _resolve_address(self, until: float) -> tuple[str, int]:
        """Return the host and port for a new connection.

        The Sentinel subclass looks up the current primary, and raises RedisConnectionLost if that
        fails.
        """
        return self._options.address


def handshake_commands(options: ConnectionOptions, *, protocol: int) -> list[Command]:
    """Return the commands that set up a new connection. Raises RedisConnectionLost."""
    try:
        credentials = options.credentials()
    except Exception as error:
        raise RedisConnectionLost(
            f"the credential provider raised {type(error).__name__}, so the connection to Redis "
            "could not be authenticated"
        ) from error
    commands: list[Command] = []
    if credentials:
        commands.append(("AUTH", *credentials))
    if options.database:
        commands.append(("SELECT", options.database))
    if protocol != 2:
        commands.append(("HELLO", protocol))
    if options.client_name:
        commands.append(("CLIENT", "SETNAME", options.client_name))
    if options.scheme == "rediss" and not commands:
        # Reading a reply consumes the TLS session tickets, which would look like unread data.
        commands.append(("PING",))
    return commands


def check_handshake_reply(command: Command, reply: object) -> None:
    """Raise the reply to one of the `handshake_commands` if it makes the connection unusable."""
    # The name is only a label: an account that may not set it can still work.
    if isinstance(reply, RedisReplyError) and command[0] != "CLIENT":
        raise reply
