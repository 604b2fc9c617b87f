"""An asyncio connection to Redis, which the dashboard's WebSocket feed reads from."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from redis import RedisError, ResponseError
from redis.asyncio.connection import (
    AbstractConnection,
    Connection,
    SSLConnection,
    UnixDomainSocketConnection,
)

from coordination.connections import tls
from coordination.connections.redis.address import address_of
from coordination.connections.redis.cluster import is_redirect
from coordination.connections.redis.connection import NO_TIME_LEFT
from coordination.connections.redis.errors import RedisReplyError, translate_reply
from coordination.connections.redis.options import ConnectionOptions, parse_options
from coordination.connections.redis.sentinel.watcher import PrimaryWatcher
from coordination.connections.redis.slots import key_of
from coordination.connections.redis.store import CONNECT_MS, DEADLINE_MS, Argument
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import deadlines, timeouts


class _AbortingSSLConnection(SSLConnection):
    """A TLS connection that closes its socket without waiting for the server.

    asyncio otherwise keeps the socket open until the server confirms the TLS shutdown, and leaks it
    if the event loop ends first.
    """

    async def disconnect(self, *args: Any, **kwargs: Any) -> None:
        # redis-py has no public name for the stream.
        if self._writer is not None and not self._writer.is_closing():
            self._writer.transport.abort()
        await super().disconnect(*args, **kwargs)


_CLASSES: Mapping[str, type[AbstractConnection]] = {
    "redis": Connection,
    "rediss": _AbortingSSLConnection,
    "unix": UnixDomainSocketConnection,
}


class _Cutter:
    """Lets another thread cut an asyncio connection. Implements `Cuttable`."""

    def __init__(self, connection: AbstractConnection) -> None:
        self.is_cut = False
        self._loop = asyncio.get_running_loop()
        self._writer = connection._writer  # redis-py has no public name for the stream

    def shutdown(self) -> None:
        self.is_cut = True
        if self._writer is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._writer.transport.abort)


class AsyncRedisConnection:
    """One connection, opened on the first call and reopened after a failure.

    It belongs to one event loop and runs one call at a time, so a reader that blocks on the server
    needs its own connection.
    """

    def __init__(
        self,
        alias: str,
        location: str,
        *,
        options: Mapping[str, object] | None = None,
        location_of: Callable[[Argument], str] | None = None,
        watcher: PrimaryWatcher | None = None,
    ) -> None:
        """Store the settings, without connecting. `alias`, `location` and `options` are as for
        `RedisStore`.

        `location_of` returns the URL of the server that holds a key, and may block. When a call has
        to open the connection, it connects to the server that holds that call's key. `watcher`
        cuts the connection when Sentinel replaces that server.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self.address = address_of(location)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._connect_s = limits.get("connect_ms", CONNECT_MS) / 1000
        self._objects = limits.get("objects")
        self._location_of = location_of or (lambda _key: location)
        self._connection: AbstractConnection | None = None
        self._watcher = watcher
        self._cutter: _Cutter | None = None
        self._call_lock = asyncio.Lock()

    async def call(self, *command: Argument, deadline_ms: int | None = None) -> Any:
        """Send one command and return its reply. Raises like ``RedisStore.call``."""
        async with self._call_lock:
            limit_ms = deadlines.cap_ms(self.deadline_ms if deadline_ms is None else deadline_ms)
            if not limit_ms:
                raise self._connection_error(TimeoutError(NO_TIME_LEFT), command, sent=False)
            sent = False
            try:
                async with timeouts.timeout(limit_ms / 1000):
                    connection = await self._connect(command)
                    await connection.send_command(*command)
                    sent = True
                    return await connection.read_response()
            except ResponseError as error:
                reply = RedisReplyError(_reply_text(error))
                if not sent or is_redirect(reply):
                    await self.aclose()  # the next connection goes to the key's new server
                raise translate_reply(reply, self.alias) from error
            except (RedisError, OSError, ValueError) as error:  # ValueError: a host such as a..b
                await self.aclose()
                raise self._connection_error(error, command, sent=sent) from error
            except BaseException:
                # After a cancellation, the next call must not read this call's reply.
                await self.aclose()
                raise

    async def blocking(
        self, *command: Argument, block_ms: int, deadline_ms: int | None = None
    ) -> Any:
        """Send a command that may block on the server for up to ``block_ms``, such as XREAD."""
        timeout_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        return await self.call(*command, deadline_ms=block_ms + timeout_ms)

    async def aclose(self) -> None:
        """Close the connection. The next call opens a new one."""
        connection, self._connection, self._cutter = self._connection, None, None
        if connection is not None:
            await connection.disconnect(nowait=True)

    async def _connect(self, command: tuple[Argument, ...]) -> AbstractConnection:
        if self._cutter is not None and self._cutter.is_cut:
            await self.aclose()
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
        if self._watcher is not None:
            self._cutter = _Cutter(connection)
            self._watcher.add(self._cutter, options.socket["host"], options.socket["port"])
        if options.client_name or options.scheme == "rediss":
            # In TLS 1.3, only a reply shows that the server has accepted the client certificate.
            name = options.client_name
            await connection.send_command(*(("CLIENT", "SETNAME", name) if name else ("PING",)))
            # An account that may not run these commands can still work.
            with contextlib.suppress(ResponseError):
                await connection.read_response()
        return connection

    def _resolve(self, key: Argument) -> tuple[ConnectionOptions, tuple[str, ...]]:
        """Return the connection options and credentials for the server that holds `key`.

        This may block.
        """
        options = parse_options(self._location_of(key), self._objects)
        if problem := options.tls_file_problem():
            raise RedisError(problem)
        try:
            return options, options.credentials()
        except Exception as error:
            raise RedisError(f"the credential provider raised {type(error).__name__}") from error

    def _connection_error(
        self, error: Exception, command: tuple[Argument, ...], *, sent: bool
    ) -> StoreUnavailable | OutcomeUnknown:
        reason = str(error) or "no answer in time"
        where = f"Redis store {self.alias!r} at {self.address}: {command[0]!s}"
        if sent:
            return OutcomeUnknown(
                f"{where} was sent, but its outcome is unknown: {reason}",
                store=self.alias,
                reason=reason,
            )
        if self.address.startswith("rediss"):
            reason = tls.with_advice(reason)
        return StoreUnavailable(f"{where} was not sent: {reason}", store=self.alias, reason=reason)


def _reply_text(error: ResponseError) -> str:
    """Rebuild Redis's error reply. redis-py strips the error code if it has a class for it."""
    text = str(error)
    error_code = text.partition(" ")[0]
    if error_code.isupper():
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
