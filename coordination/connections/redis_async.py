"""One Redis connection for an asyncio loop: the reader behind a web process's sockets."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from redis.asyncio.connection import (
    AbstractConnection,
    Connection,
    SSLConnection,
    UnixDomainSocketConnection,
)
from redis.exceptions import RedisError, ResponseError

from coordination import timeouts
from coordination.connections.redis import CONNECT_MS, DEADLINE_MS, Argument
from coordination.connections.redis_address import address_of
from coordination.connections.redis_cluster import is_elsewhere
from coordination.connections.redis_errors import RedisReplyError, translate_reply
from coordination.connections.redis_options import ConnectionOptions, parse_options
from coordination.connections.redis_slots import key_of
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

_CLASSES: Mapping[str, type[AbstractConnection]] = {
    "redis": Connection,
    "rediss": SSLConnection,
    "unix": UnixDomainSocketConnection,
}


class AsyncRedisConnection:
    """One connection, opened at the first call and again after a failure.

    It belongs to the loop that uses it; calls wait for one another, so a reader that blocks on
    the server needs a connection of its own.
    """

    def __init__(
        self,
        alias: str,
        location: str,
        *,
        options: Mapping[str, object] | None = None,
        location_of: Callable[[Argument], str] | None = None,
    ) -> None:
        """Describe the store as for ``RedisStore``.

        With `location_of`, which may block, each connection leads to the server that has the key of
        the call that opens it.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self.address = address_of(location)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._connect_s = limits.get("connect_ms", CONNECT_MS) / 1000
        self._objects = limits.get("objects")
        self._location_of = location_of or (lambda _key: location)
        self._connection: AbstractConnection | None = None
        self._turn = asyncio.Lock()

    async def call(self, *command: Argument, deadline_ms: int | None = None) -> Any:
        """Send one command and return its reply; errors as for ``RedisStore.call``."""
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        async with self._turn:
            sent = False
            try:
                async with timeouts.timeout(limit_ms / 1000):
                    connection = await self._connected(command)
                    await connection.send_command(*command)
                    sent = True
                    return await connection.read_response()
            except ResponseError as error:
                reply = RedisReplyError(_text(error))
                if not sent or is_elsewhere(reply):
                    await self.aclose()  # the next one leads to who has the key now
                raise translate_reply(reply, self.alias) from error
            except (RedisError, OSError) as error:
                await self.aclose()
                raise self._lost(error, command, sent=sent) from error
            except BaseException:
                # A cancelled exchange leaves a reply behind that belongs to nobody.
                await self.aclose()
                raise

    async def blocking(
        self, *command: Argument, block_ms: int, deadline_ms: int | None = None
    ) -> Any:
        """Send a command that may itself wait up to ``block_ms`` on the server (XREAD, BLPOP)."""
        spare_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        return await self.call(*command, deadline_ms=block_ms + spare_ms)

    async def aclose(self) -> None:
        """Close the connection; the next call opens another."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.disconnect(nowait=True)

    async def _connected(self, command: tuple[Argument, ...]) -> AbstractConnection:
        if self._connection is not None:
            return self._connection
        options, credentials = await asyncio.to_thread(self._resolve, key_of(command) or "")
        *username, password = credentials or (None,)
        self._connection = connection = _CLASSES[options.scheme](
            **options.socket,
            db=options.database,
            username=username[0] if username else None,
            password=password,
            socket_timeout=None,
            socket_connect_timeout=self._connect_s,
            retry=None,
            protocol=2,
            driver_info=None,
        )
        await connection.connect()  # type: ignore[no-untyped-call]
        if options.client_name:
            await connection.send_command("CLIENT", "SETNAME", options.client_name)
            # The name is only a label: an account that may not set it can still work.
            with contextlib.suppress(ResponseError):
                await connection.read_response()
        return connection

    def _resolve(self, key: Argument) -> tuple[ConnectionOptions, tuple[str, ...]]:
        """Return the options and the current credentials for the key's server. May block."""
        options = parse_options(self._location_of(key), self._objects)
        try:
            return options, options.credentials()
        except Exception as error:
            raise RedisError(f"the credential provider raised {type(error).__name__}") from error

    def _lost(
        self, error: Exception, command: tuple[Argument, ...], *, sent: bool
    ) -> StoreUnavailable | OutcomeUnknown:
        reason = str(error) or "no answer in time"
        where = f"Redis store {self.alias!r} at {self.address}: {command[0]!s}"
        if sent:
            return OutcomeUnknown(
                f"{where} was sent, its outcome is unknown: {reason}",
                store=self.alias,
                reason=reason,
            )
        return StoreUnavailable(f"{where} was not sent: {reason}", store=self.alias, reason=reason)


def _text(error: ResponseError) -> str:
    """Redis's reply again: redis-py cuts the first word off those it has a class for."""
    text = str(error)
    word = text.partition(" ")[0]
    if word.isupper():
        return text
    names = {
        "AuthenticationError": "WRONGPASS",
        "NoPermissionError": "NOPERM",
        "ReadOnlyError": "READONLY",
        "OutOfMemoryError": "OOM",
        "MovedError": "MOVED",
        "AskError": "ASK",
    }
    return f"{names.get(type(error).__name__, 'ERR')} {text}"
