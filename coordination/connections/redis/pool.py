"""The pool of connections to one Redis server. It is never shared between processes."""

import weakref
from collections.abc import Callable

from coordination.connections.idle_pool import AbandonedCall, IdlePool, drop_abandoned
from coordination.connections.redis.address import Address, address_of, moved_to
from coordination.connections.redis.commands import Command, encode_commands
from coordination.connections.redis.connection import (
    RedisConnection,
    RedisConnectionLost,
    describe_failure,
)
from coordination.connections.redis.errors import RedisReplyError
from coordination.connections.redis.opener import RedisOpener
from coordination.runtime import clock, deadlines

IDLE_MAX = 32

type OpenerSource = Callable[[], RedisOpener]
"""Returns the same opener each time. May raise RedisConnectionLost or ValueError until then."""


class RedisPool(IdlePool[RedisConnection, AbandonedCall]):
    """This process's idle connections to one Redis server."""

    abandoned_max = 8

    def __init__(
        self,
        location: str,
        opener: OpenerSource,
        *,
        connect_ms: int,
        protocol: int = 2,
        server: Address | None = None,
    ) -> None:
        """Store the settings, without connecting.

        Args:
            location: the server's URL, for messages.
            opener: opens the connections.
            connect_ms: how long TCP and TLS may each take.
            protocol: the RESP version, 2 or 3.
            server: a host and port to use in place of the opener's.
        """
        self.address = address_of(location)
        self.location = location
        self._opener = opener
        self._connect_ms = connect_ms
        self._protocol = protocol
        self._server = server
        self._idle_max = IDLE_MAX
        super().__init__()
        # Abandoned calls do not refer to the pool. The garbage collector might finalize their
        # sockets first.
        weakref.finalize(self, drop_abandoned, self._abandoned).atexit = False

    @property
    def host(self) -> str:
        """The host name or IP address of a server that has responded."""
        return (self._server or self._opener().address)[0]

    def for_server(self, host: str, port: int) -> RedisPool:
        """Return a pool for another server, with the same credentials and options."""
        return RedisPool(
            moved_to(self.location, host, port),
            self._opener,
            connect_ms=self._connect_ms,
            protocol=self._protocol,
            server=(host, port),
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
            connection.call("PING", until=until)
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
        try:
            opener = self._opener()
        except ValueError as error:  # which the system checks report too
            raise RedisConnectionLost(str(error).rstrip(".")) from None
        self._idle_max = min(IDLE_MAX, opener.max_connections)
        return self._open_with(opener, self._server, until)

    def _open_with(
        self, opener: RedisOpener, server: Address | None, until: float
    ) -> RedisConnection:
        left_s = max(deadlines.least_wait_s(), until - clock.monotonic())
        timeout_s = min(left_s, self._connect_ms / 1000)
        if timeout_s <= 0:
            raise RedisConnectionLost(describe_failure(TimeoutError(), "connecting"))
        connection = opener.open(server, timeout_s=timeout_s, until=until)
        try:
            commands = self._setup_commands(opener)
            connection.send(encode_commands(commands), until)
            for name, *_arguments in commands:
                # The name is only a label: an account that may not set it can still work.
                if (
                    isinstance(reply := connection.read(until), RedisReplyError)
                    and name != "CLIENT"
                ):
                    raise reply
        except RedisConnectionLost as lost:
            connection.close()
            raise opener.explain(str(lost)) from lost
        except BaseException:
            connection.close()
            raise
        return connection

    def _setup_commands(self, opener: RedisOpener) -> list[Command]:
        commands: list[Command] = []
        if self._protocol != 2:
            commands.append(("HELLO", self._protocol))
        if opener.client_name:
            commands.append(("CLIENT", "SETNAME", opener.client_name))
        if opener.uses_tls and not commands and not opener.awaits_reply:
            # Reading a reply consumes the TLS session tickets, which would look like unread data.
            commands.append(("PING",))
        return commands
