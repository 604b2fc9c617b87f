"""Exchanges with one server of Redis: each within a deadline, and nothing sent twice."""

from collections.abc import Sequence
from typing import Any

import hiredis

from coordination import clock
from coordination.connections.redis_errors import READONLY, RedisReplyError, translate_reply
from coordination.connections.redis_exchange import Sent
from coordination.connections.redis_pool import Pool
from coordination.connections.redis_wire import Wire, WireLost
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)

Argument = bytes | str | int | float
Command = Sequence[Argument]
_NUMBERS = frozenset({int, float})


class Server:
    """One server of a store. `until` is always a monotonic time in seconds."""

    def __init__(self, alias: str, pool: Pool) -> None:
        """Nothing is opened before the first command."""
        self.alias = alias
        self.pool = pool

    @property
    def host(self) -> str:
        """Its name or number, as we reach it."""
        return self.pool.host

    def sibling(self, host: str, port: int) -> "Server":
        """Another server of the same store."""
        return Server(self.alias, self.pool.at(host, port))

    def exchange(self, commands: Sequence[Command], until: float) -> list[Any]:
        """Send commands in one round trip and return their replies, error replies as values.

        Raises:
            StoreUnavailable: nothing was sent.
            OutcomeUnknown: they were sent, and not every reply came in time.
        """
        replies = self.receive(self.send(commands, until), commands, until)
        if replies and all(map(_is_readonly, replies)):
            # It was the primary, and has run none of them. Its address may lead to the new one.
            self.pool.drop()
            replies = self.receive(self.send(commands, until), commands, until)
        return replies

    def send(self, commands: Sequence[Command], until: float) -> Wire:
        """The wire that `commands` went out by, their replies still to be read."""
        data = self._pack(commands)
        wire = self._take(commands, until)
        try:
            wire.send(data, until)
        except WireLost as lost:
            wire.close()
            # One command cut short is never run; of several, the first may have arrived whole.
            raise self.lost(lost, commands, sent=len(commands) > 1) from lost
        except BaseException:
            wire.close()
            raise
        return wire

    def receive(self, wire: Wire, commands: Sequence[Command], until: float) -> list[Any]:
        """The replies to what `send` sent. Raises OutcomeUnknown."""
        waits_since = clock.monotonic()
        try:
            replies = [wire.read(until) for _ in commands]
        except WireLost as lost:
            wire.close()
            self.pool.distrust(since=waits_since)
            raise self.lost(lost, commands, sent=True) from lost
        except BaseException:
            # An interrupted exchange leaves a reply behind that belongs to nobody.
            wire.close()
            raise
        self.pool.give_back(wire)
        return replies

    def begin(self, commands: Sequence[Command]) -> Sent | None:
        """Send the commands without waiting; None, and nothing is sent, if all wires are busy."""
        wire = self.pool.take_idle()
        if wire is None:
            return None
        try:
            wire.begin(self._pack(commands))
        except WireLost:
            # A write that fails has written nothing.
            wire.close()
            return None
        except BaseException:
            wire.close()
            raise
        return Sent(
            self.pool,
            wire,
            number=len(commands),
            alias=self.alias,
            told=lambda lost: self.lost(lost, commands, sent=True),
        )

    def lost(self, lost: WireLost, commands: Sequence[Command], *, sent: bool) -> CoordinationError:
        """The error of ours for a connection that was lost."""
        what = str(commands[0][0]) if len(commands) == 1 else f"a batch of {len(commands)}"
        where = f"Redis store {self.alias!r} at {self.pool.address}"
        if sent:
            return OutcomeUnknown(
                f"{where}: {what} was sent, its outcome is unknown: {lost}.",
                store=self.alias,
                reason=str(lost),
            )
        return StoreUnavailable(
            f"{where}: {what} was not sent: {lost}.", store=self.alias, reason=str(lost)
        )

    def _take(self, commands: Sequence[Command], until: float) -> Wire:
        """A wire for `commands`, or the error that tells they were not sent."""
        try:
            return self.pool.take(until)
        except WireLost as lost:
            raise self.lost(lost, commands, sent=False) from lost
        except RedisReplyError as refusal:
            raise translate_reply(refusal, self.alias) from None

    def _pack(self, commands: Sequence[Command]) -> bytes:
        try:
            # Its stub knows commands of one word only.
            return b"".join(
                [hiredis.pack_command(_texts(command)) for command in commands]  # type: ignore[arg-type]
            )
        except TypeError as error:
            raise InvalidArgument(
                f"Redis store {self.alias!r} takes bytes, str, int and float: {error}",
                store=self.alias,
            ) from None


def _texts(command: Command) -> tuple[Argument, ...]:
    """The command without numbers.

    hiredis 3.5 makes text of a number by itself, and the process dies (SIGSEGV) when a signal's
    handler raises just then: Ctrl-C, Celery's soft time limit.
    """
    return tuple([repr(part) if type(part) in _NUMBERS else part for part in command])


def _is_readonly(reply: Any) -> bool:
    """Whether a replica has refused to write."""
    return isinstance(reply, RedisReplyError) and reply.word == READONLY
