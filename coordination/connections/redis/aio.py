"""An asyncio connection to Redis, which the dashboard's WebSocket feed reads from."""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Mapping
from typing import Any

import hiredis

from coordination.connections import tls
from coordination.connections.redis.address import address_of
from coordination.connections.redis.commands import Command, encode_commands
from coordination.connections.redis.connection import NO_TIME_LEFT, RedisConnectionLost
from coordination.connections.redis.errors import RedisReplyError, translate_reply
from coordination.connections.redis.options import ConnectionOptions, parse_options
from coordination.connections.redis.pool import check_handshake_reply, handshake_commands
from coordination.connections.redis.sentinel.watcher import PrimaryWatcher
from coordination.connections.redis.slots import key_of, with_prefix
from coordination.connections.redis.store import CONNECT_MS, DEADLINE_MS, Argument, wire_prefix_of
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.kernel.settings.values import REDIS
from coordination.runtime import deadlines, timeouts
from coordination.runtime.isolated_run import UsedServer

_READ_BYTES = 65_536


class _RedisStreams:
    """The streams of one open connection, which speaks RESP2. Implements `Cuttable`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._parser = hiredis.Reader(protocolError=RedisConnectionLost, replyError=RedisReplyError)
        self._loop = asyncio.get_running_loop()
        self._is_cut = False

    def usable(self) -> bool:
        return not (self._is_cut or self._writer.is_closing() or self._reader.at_eof())

    def send(self, *commands: Command) -> None:
        self._writer.write(encode_commands(commands))

    async def read(self) -> Any:
        while (reply := self._parser.gets()) is False:
            if not (data := await self._reader.read(_READ_BYTES)):
                raise RedisConnectionLost("the server closed the connection")
            self._parser.feed(data)
        return reply

    def close(self) -> None:
        # The writer's `close` would wait for the server to confirm the TLS shutdown, and leak the
        # socket if the event loop ends first.
        if not self._writer.is_closing():
            self._writer.transport.abort()

    def shutdown(self) -> None:
        self._is_cut = True
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self.close)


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
        self._settings = UsedServer(REDIS, alias, location, limits)
        self.address = address_of(location)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self._connect_s = limits.get("connect_ms", CONNECT_MS) / 1000
        self._objects = limits.get("objects")
        self._location_of = location_of or (lambda _key: location)
        self._connection: _RedisStreams | None = None
        self._watcher = watcher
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
                    connection.send(with_prefix(wire_prefix_of(self._settings), command))
                    sent = True
                    if isinstance(reply := await connection.read(), RedisReplyError):
                        raise reply
                    return reply
            except RedisReplyError as error:
                translated = translate_reply(error, self.alias)
                if not sent or isinstance(translated, StoreUnavailable):
                    await self.aclose()  # the next connection may go to the key's new server
                raise translated from error
            except (RedisConnectionLost, OSError, ValueError) as error:  # ValueError: the host a..b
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
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    async def _connect(self, command: tuple[Argument, ...]) -> _RedisStreams:
        if self._connection is not None and self._connection.usable():
            return self._connection
        await self.aclose()
        options, context, handshake = await asyncio.to_thread(self._resolve, key_of(command) or "")
        async with timeouts.timeout(self._connect_s):
            self._connection = connection = _RedisStreams(*await _open_streams(options, context))
        if self._watcher is not None:
            self._watcher.add(connection, *options.address)
        connection.send(*handshake)
        for step in handshake:
            check_handshake_reply(step, await connection.read())
        return connection

    def _resolve(
        self, key: Argument
    ) -> tuple[ConnectionOptions, ssl.SSLContext | None, list[Command]]:
        """Return how to connect and log in to the server that holds `key`. This may block."""
        options = parse_options(self._location_of(key), self._objects)
        if problem := options.tls_file_problem():
            raise RedisConnectionLost(problem)
        return options, options.tls_context(), handshake_commands(options, protocol=2)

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


async def _open_streams(
    options: ConnectionOptions, context: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    if path := options.socket.get("path"):
        return await asyncio.open_unix_connection(path)
    reader, writer = await asyncio.open_connection(*options.address, ssl=context)
    try:
        if sock := writer.get_extra_info("socket"):  # None if the server has closed it already
            options.configure_tcp(sock)
    except BaseException:
        writer.transport.abort()
        raise
    return reader, writer
