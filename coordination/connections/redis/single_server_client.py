"""Sends commands to one Redis server, within a deadline and without applying any twice."""

from collections.abc import Sequence
from typing import Any

from coordination.connections.redis.commands import Command, encode_commands
from coordination.connections.redis.connection import (
    NO_TIME_LEFT,
    RedisConnection,
    RedisConnectionLost,
)
from coordination.connections.redis.errors import READONLY, RedisReplyError, translate_reply
from coordination.connections.redis.pending_replies import PendingCommands
from coordination.connections.redis.pool import RedisPool
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.runtime import clock, deadlines


class RedisServer:
    """A client for one Redis server. In every method, `until` is a deadline in monotonic
    seconds.
    """

    def __init__(self, alias: str, pool: RedisPool) -> None:
        """Set up the client. No connection is opened before the first command."""
        self.alias = alias
        self.pool = pool

    @property
    def host(self) -> str:
        """The host name or IP address that this process connects to."""
        return self.pool.host

    def sibling(self, host: str, port: int) -> RedisServer:
        """Return a client for another server of this store, with the same credentials and
        options.
        """
        return RedisServer(self.alias, self.pool.for_server(host, port))

    def exchange(self, commands: Sequence[Command], until: float) -> list[Any]:
        """Send commands in one round trip and return their replies, with error replies as values.

        Raises:
            StoreUnavailable: nothing was sent.
            OutcomeUnknown: the commands were sent, but not every reply arrived in time.
        """
        replies = self.receive(self.send(commands, until), commands, until)
        if replies and type(replies[0]) is RedisReplyError and all(map(_is_readonly, replies)):
            # The server was demoted and ran none of them. Its address may lead to the new primary.
            self.pool.drop()
            replies = self.receive(self.send(commands, until), commands, until)
        return replies

    def send(self, commands: Sequence[Command], until: float) -> RedisConnection:
        """Send the commands, and return the connection from which to read their replies."""
        data = self._pack(commands)
        connection = self._acquire(commands, until)
        try:
            connection.send(data, until)
        except RedisConnectionLost as lost:
            connection.close()
            # A truncated command never runs, but the first of several may have arrived in full.
            raise self.connection_error(lost, commands, sent=len(commands) > 1) from lost
        except BaseException:
            connection.close()
            raise
        return connection

    def receive(
        self, connection: RedisConnection, commands: Sequence[Command], until: float
    ) -> list[Any]:
        """Read the replies to the commands that `send` sent. Raises OutcomeUnknown."""
        started = clock.monotonic()
        try:
            if len(commands) == 1:  # a comprehension would cost a function call
                replies = [connection.read(until)]
            else:
                replies = [connection.read(until) for _ in commands]
        except RedisConnectionLost as lost:
            connection.close()
            self.pool.drop_if_silent(since=started)
            raise self.connection_error(lost, commands, sent=True) from lost
        except BaseException:
            # After an interruption, the next caller must not read this call's replies.
            connection.close()
            raise
        self.pool.release(connection)
        return replies

    def begin(self, commands: Sequence[Command]) -> PendingCommands | None:
        """Send the commands without waiting, and return an object from which to read the replies.

        Return None, and send nothing, if the pool has no working idle connection.
        """
        connection = self.pool.take_idle()
        if connection is None:
            return None
        try:
            connection.begin(self._pack(commands))
        except RedisConnectionLost:
            # A write that fails has written nothing.
            connection.close()
            return None
        except BaseException:
            connection.close()
            raise
        return PendingCommands(
            self.pool,
            connection,
            count=len(commands),
            alias=self.alias,
            make_error=lambda lost: self.connection_error(lost, commands, sent=True),
        )

    def connection_error(
        self, lost: RedisConnectionLost, commands: Sequence[Command], *, sent: bool
    ) -> CoordinationError:
        """Return the error to raise when the connection for `commands` is lost.

        That is OutcomeUnknown if the commands were `sent`, and StoreUnavailable otherwise.
        """
        what = str(commands[0][0]) if len(commands) == 1 else f"a batch of {len(commands)}"
        where = f"Redis store {self.alias!r} at {self.pool.address}"
        if sent:
            return OutcomeUnknown(
                f"{where}: {what} was sent, but its outcome is unknown: {lost}.",
                store=self.alias,
                reason=str(lost),
            )
        return StoreUnavailable(
            f"{where}: {what} was not sent: {lost}.", store=self.alias, reason=str(lost)
        )

    def _acquire(self, commands: Sequence[Command], until: float) -> RedisConnection:
        """Return a connection for `commands`, or raise an error that says they were not sent."""
        try:
            if clock.monotonic() >= until and not deadlines.least_wait_s():
                raise RedisConnectionLost(NO_TIME_LEFT)
            return self.pool.acquire(until)
        except RedisConnectionLost as lost:
            raise self.connection_error(lost, commands, sent=False) from lost
        except RedisReplyError as error:
            raise translate_reply(error, self.alias) from None

    def _pack(self, commands: Sequence[Command]) -> bytes:
        try:
            return encode_commands(commands)
        except TypeError as error:
            raise InvalidArgument(
                f"Redis store {self.alias!r} accepts only bytes, str, int and float as arguments "
                f"of a command: {error}",
                store=self.alias,
            ) from None


def _is_readonly(reply: Any) -> bool:
    """Return whether the reply is a replica's rejection of a write."""
    return isinstance(reply, RedisReplyError) and reply.error_code == READONLY
