"""Commands to one Redis store, each within a deadline and never sent twice.

redis-py opens the connection (address, TLS); commands then go straight through its socket and
hiredis. That takes about 0.6 of the processor time of redis-py's client, no retry of its own can
count one ``INCR`` several times, and the deadline holds even when a reply trickles in.

A Redis in cluster mode is found to be one behind the first call.
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from coordination import clock
from coordination.connections import namespace
from coordination.connections.redis_cluster import Cluster, is_elsewhere
from coordination.connections.redis_errors import (
    READONLY,
    RedisReplyError,
    is_refusal,
    translate_reply,
)
from coordination.connections.redis_exchange import Begun, Sent
from coordination.connections.redis_sentinel import pool_to
from coordination.connections.redis_server import Argument, Command, Server
from coordination.connections.redis_slots import slot_of, slot_of_key
from coordination.connections.redis_subscription import Subscription
from coordination.connections.redis_wire import Wire, WireLost
from coordination.exceptions import CoordinationError, InvalidArgument, StoreUnavailable

__all__ = ["Argument", "Command", "RedisStore", "Script"]

CONNECT_MS = 1_000
DEADLINE_MS = 2_000
PAGE = 1_000
"""Keys that are looked through by one command."""


class RedisStore:
    """One configured Redis, shared by all threads of the process and safe after a fork."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Describe the store; nothing is opened before the first command.

        Args:
            alias: the store's name in COORDINATION, for errors.
            location: a ``redis://``, ``rediss://`` or ``unix://`` URL, or one of Sentinels:
                ``redis+sentinel://HOST,HOST/SERVICE/DATABASE``.
            options: ``connect_ms`` and ``deadline_ms``, the limits of a call that names none;
                ``protocol``, 3 for RESP3; ``objects``, options of redis-py that a URL cannot hold.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        try:
            pool = pool_to(
                location,
                connect_ms=limits.get("connect_ms", CONNECT_MS),
                protocol=limits.get("protocol", 2),
                objects=limits.get("objects"),
            )
        except ValueError as error:
            raise InvalidArgument(f"Redis store {alias!r}: {error}", store=alias) from None
        self._server = Server(alias, pool)
        """The one that LOCATION names."""
        self._cluster: Cluster | None = None
        self._is_new = not pool.database
        """Whether it is still to be asked if it is a cluster; those have the database 0 alone."""

    @property
    def address(self) -> str:
        """Where it is, without user and password."""
        return self._server.pool.address

    @property
    def database(self) -> int:
        """The number of its Redis database."""
        return self._server.pool.database

    def call(self, *command: Argument, deadline_ms: int | None = None) -> Any:
        """Send one command and return its reply (bytes, int, None or a list of these).

        Raises:
            StoreUnavailable: it was not sent, or Redis refused to serve it; not applied.
            OutcomeUnknown: it was sent and no whole reply came in time.
            NotSupportedByStore: this Redis does not know the command.
            RedisReplyError: any other error reply, e.g. WRONGTYPE; not applied.
        """
        return self._only(self._exchange((command,), self._until(deadline_ms)))

    def pipeline(self, commands: Sequence[Command], *, deadline_ms: int | None = None) -> list[Any]:
        """Send the commands in one round trip and return their replies.

        They are not a transaction: when one fails, the others still ran; the first error is
        raised after every reply was read. One without a key goes where the one before it does.
        """
        replies = self._exchange(commands, self._until(deadline_ms))
        for reply in replies:
            self._only([reply])
        return replies

    def beside(self, key: Argument, *command: Argument, deadline_ms: int | None = None) -> Any:
        """As `call`, for a command without a key: the reply of the server that has this one."""
        return self.pipeline((command, ("EXISTS", key)), deadline_ms=deadline_ms)[0]

    def everywhere(self, *command: Argument, deadline_ms: int | None = None) -> dict[str, Any]:
        """As `call`, to every server that has keys; the replies by address."""
        until = self._until(deadline_ms)
        return {
            server.pool.address: self._only(server.exchange((command,), until))
            for server in self._servers(until)
        }

    def location_of(self, key: Argument) -> str:
        """The URL of the server that has a key. Raises as `call`."""
        until = self._until(None)
        self._exchange((("EXISTS", key),), until)
        cluster = self._cluster
        server = self._server if cluster is None else cluster.server_of(slot_of_key(key))
        return server.pool.location

    def keys(self, pattern: Argument, *, of_type: str | None = None) -> Iterator[list[bytes]]:
        """The keys that match, by pages; some may come twice. It passes every key of the store.

        Each page has the deadline for itself. Raises as `call`.
        """
        kind = () if of_type is None else ("TYPE", of_type)
        for server in self._servers(self._until(None)):
            cursor = b"0"
            while True:
                command: Command = ("SCAN", cursor, "MATCH", pattern, "COUNT", PAGE, *kind)
                if namespace.current is not None:
                    (command,) = namespace.current.redis_commands(self, (command,))
                cursor, found = self._only(server.exchange((command,), self._until(None)))
                if found:
                    yield found
                if cursor == b"0":
                    break

    def begin(self, commands: Sequence[Command]) -> Sent | None:
        """Send the commands without waiting; None, and nothing is sent, if all wires are busy.

        All of them go where the key of the first is.
        """
        if namespace.current is not None:
            commands = namespace.current.redis_commands(self, commands)
        cluster = self._cluster
        server = self._server if cluster is None else cluster.server_of(slot_of(commands[0]))
        return server.begin(commands)

    def blocking(self, *command: Argument, block_ms: int, deadline_ms: int | None = None) -> Any:
        """Send a command that may itself wait up to ``block_ms`` on the server (BLPOP, XREAD).

        The deadline counts from the end of that wait, so a dead server is still noticed.
        """
        spare_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        return self.call(*command, deadline_ms=block_ms + spare_ms)

    def script(self, source: str) -> "Script":
        """Return a callable for a Lua script: sent whole only when the server lacks it."""
        return Script(self, source)

    def subscribe(self, *channels: str, deadline_ms: int | None = None) -> Subscription:
        """Listen to channels, until the subscription is closed.

        All servers of a cluster pass on what is published on one of them, but tell only who
        publishes there how many listen. So we listen where a key of the channel's name would be.

        Raises as `call`, when they cannot be listened to.
        """
        until = self._until(deadline_ms)
        if self._is_new or self._cluster is not None:
            self._exchange((("EXISTS", channels[0]),), until)  # learns where that is
        commands = (("SUBSCRIBE", *channels),)
        server, wire = self._send(commands, until)
        try:
            for _ in channels:
                self._only([wire.read(until)])
        except WireLost as lost:
            wire.close()
            # Listening changes nothing, so it was not applied whatever became of it.
            raise server.lost(lost, commands, sent=False) from lost
        except BaseException:
            wire.close()
            raise
        return Subscription(wire)

    def close(self) -> None:
        """Close the idle connections; the store stays usable."""
        self._server.pool.drop()
        if self._cluster is not None:
            self._cluster.drop()

    def __repr__(self) -> str:
        return f"<RedisStore {self.alias} at {self.address}>"

    def _until(self, deadline_ms: int | None) -> float:
        return clock.monotonic() + (self.deadline_ms if deadline_ms is None else deadline_ms) / 1000

    def _only(self, replies: Sequence[Any]) -> Any:
        (reply,) = replies
        if isinstance(reply, CoordinationError):
            raise self._refusal(reply)
        return reply

    def _refusal(self, reply: CoordinationError) -> CoordinationError:
        """The error of ours for an error reply."""
        if not isinstance(reply, RedisReplyError):
            return reply
        if reply.word == READONLY:
            self._server.pool.drop()  # later, its address may lead to the new primary
        return translate_reply(reply, self.alias)

    def _exchange(self, commands: Sequence[Command], until: float) -> list[Any]:
        if namespace.current is not None:
            commands = namespace.current.redis_commands(self, commands)
        if self._cluster is not None:
            return self._cluster.exchange(commands, until)
        replies = self._server.exchange(commands, until)
        if self._is_new or (
            RedisReplyError in map(type, replies) and any(map(is_elsewhere, replies))
        ):
            return self._join(commands, replies, until)
        return replies

    def _join(self, commands: Sequence[Command], replies: list[Any], until: float) -> list[Any]:
        """Ask the server for others, and those for what it has not answered.

        Now, while it lives: once it is away nobody would say who has taken over from it.
        """
        try:
            cluster = Cluster(self._server, until)
        except CoordinationError as error:
            self._is_new = self._is_new and not is_refusal(error)
            if replies and all(map(is_elsewhere, replies)):
                raise
            return replies
        self._cluster, self._is_new = cluster, False
        return cluster.complete(commands, replies, until)

    def _send(self, commands: Sequence[Command], until: float) -> tuple[Server, Wire]:
        """Send commands where the key of the first is; their replies are still to be read."""
        if namespace.current is not None:
            commands = namespace.current.redis_commands(self, commands)
        if self._cluster is not None:
            return self._cluster.send(slot_of(commands[0]), commands, until)
        return self._server, self._server.send(commands, until)

    def _servers(self, until: float) -> Sequence[Server]:
        """All that have keys."""
        if self._is_new:
            self._exchange((("PING",),), until)
        return (self._server,) if self._cluster is None else self._cluster.primaries(until)


class Script:
    """One Lua script of one store."""

    def __init__(self, store: RedisStore, source: str) -> None:
        self._store = store
        self._source = source
        # SHA-1 is how Redis names scripts; nothing is secured by it.
        self.sha = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()

    def __call__(
        self,
        keys: Sequence[Argument],
        arguments: Sequence[Argument] = (),
        *,
        deadline_ms: int | None = None,
    ) -> Any:
        """Run the script; errors as for ``RedisStore.call``, both attempts within one deadline."""
        store = self._store
        until = store._until(deadline_ms)
        tail = (len(keys), *keys, *arguments)
        replies = store._exchange((("EVALSHA", self.sha, *tail),), until)
        if _is_unknown(replies[0]):
            replies = store._exchange((("EVAL", self._source, *tail),), until)
        return store._only(replies)

    def begin(
        self, keys: Sequence[Argument], arguments: Sequence[Argument] = (), *, deadline_ms: int
    ) -> "Begun":
        """Send the script and return before its reply is there.

        Raises StoreUnavailable when it was not sent. A server that lacks the script (`load`) says
        so in the reply, and does not run it.
        """
        store = self._store
        command = ("EVALSHA", self.sha, len(keys), *keys, *arguments)
        server, wire = store._send((command,), store._until(deadline_ms))
        return Begun(server.pool, wire)

    def load(self, *, deadline_ms: int | None = None) -> None:
        """Let servers have the script before they are asked to run it; errors as for `__call__`."""
        self._store.everywhere("SCRIPT", "LOAD", self._source, deadline_ms=deadline_ms)

    def many(
        self,
        calls: Sequence[tuple[Sequence[Argument], Sequence[Argument]]],
        *,
        deadline_ms: int | None = None,
    ) -> list[Any]:
        """Run the script once for each (keys, arguments), all in one round trip.

        They are no transaction: a reply that is an error stands in its place as a
        CoordinationError. Raises StoreUnavailable or OutcomeUnknown for all of them.
        """
        store = self._store
        until = store._until(deadline_ms)
        tails = [(len(keys), *keys, *arguments) for keys, arguments in calls]
        replies = store._exchange([("EVALSHA", self.sha, *tail) for tail in tails], until)
        unknown = [index for index, reply in enumerate(replies) if _is_unknown(reply)]
        if unknown:
            again = [("EVAL", self._source, *tails[index]) for index in unknown]
            try:
                answers = store._exchange(again, until)
            except StoreUnavailable as error:
                if len(unknown) == len(calls):
                    raise
                answers = [error] * len(unknown)  # the others did run
            for index, reply in zip(unknown, answers, strict=True):
                replies[index] = reply
        return [
            store._refusal(reply) if isinstance(reply, RedisReplyError) else reply
            for reply in replies
        ]


def _is_unknown(reply: Any) -> bool:
    """Whether the server lacks the script: then nothing ran, and it may be sent again."""
    return isinstance(reply, RedisReplyError) and reply.word == "NOSCRIPT"
