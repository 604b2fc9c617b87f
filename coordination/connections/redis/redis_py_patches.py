"""Every change that Concord makes to redis-py.

Concord's own pools and connections need one private name of redis-py, the method `_connect()` that
returns a connection's socket.
"""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final

import redis
import redis.asyncio.connection

from coordination.connections.redis.connection import RedisConnection, RedisConnectionLost
from coordination.connections.redis.handshake_socket import HandshakeSocket

_COMMAND_NAME: Final = ("PING",) if redis.VERSION < (5, 3) else ()
"""The argument of `get_connection()`, which later versions deprecate."""


class ConnectAttempt:
    """One call of a pool's `get_connection()`."""

    def __init__(self, pool: Any, until: float) -> None:
        self._pool = pool
        self._until = until
        self._sockets: list[HandshakeSocket] = []
        self._made: list[Any] = []

    def run(self) -> RedisConnection:
        """Return the connection, once the pool has logged in."""
        pool = self._pool
        pool.make_connection = partial(self._make_connection, pool.make_connection)
        connection = pool.get_connection(*_COMMAND_NAME)
        if connection not in self._made or not self._sockets:
            pool.release(connection)
            raise RedisConnectionLost(
                "the 'CONNECTION_POOL_CLASS' returned a connection that its make_connection() had "
                "not just made. Concord cannot share a connection"
            )
        self._remove_hooks()
        return RedisConnection(self._sockets[-1].raw, release=partial(_release, pool, connection))

    def abandon(self) -> HandshakeSocket | None:
        """Close what the attempt has opened, and return its last socket."""
        self._remove_hooks()
        for sock in self._sockets:
            sock.close()
        return self._sockets[-1] if self._sockets else None

    def _make_connection(self, make: Callable[[], Any]) -> Any:
        connection = make()
        self._made.append(connection)
        connection._connect = partial(self._connect, connection._connect)
        # The pool would take a TLS session ticket for a stray reply, and connect again.
        connection.can_read = lambda *_args, **_kwargs: False
        return connection

    def _connect(self, connect: Callable[[], Any]) -> HandshakeSocket:
        self._sockets.append(sock := HandshakeSocket(connect(), self._until))
        return sock

    def _remove_hooks(self) -> None:
        """Break their reference cycles, so that a dropped connection closes at once."""
        vars(self._pool).pop("make_connection", None)
        for connection in self._made:
            vars(connection).pop("_connect", None)


def _release(pool: Any, connection: Any) -> None:
    connection.disconnect()
    pool.release(connection)


def after_each_reply(note: Callable[[], None]) -> None:
    """Call `note()` whenever one of the project's own redis-py clients has read a reply."""
    connections: Any = redis.connection.AbstractConnection
    read = connections.read_response

    @wraps(read)
    def read_response(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return read(self, *args, **kwargs)
        finally:
            if not isinstance(self._sock, HandshakeSocket):
                note()

    async_connections: Any = redis.asyncio.connection.AbstractConnection
    aread = async_connections.read_response

    @wraps(aread)
    async def aread_response(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return await aread(self, *args, **kwargs)
        finally:
            note()

    connections.read_response = read_response
    async_connections.read_response = aread_response
