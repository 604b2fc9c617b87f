"""The client of one Redis store. Each command has a deadline and is never applied twice.

redis-py or django-redis opens each connection. The store then sends the commands itself, because
redis-py's client lacks four things:

1. One deadline for a whole call. Its timeouts start again at each read, so a reply that trickles in
   outlasts them.
2. No hidden resend. By default, it can apply one ``INCR`` several times.
3. The difference between "not applied" and "unknown". It reports both as a lost connection.
4. A query of the Sentinels that has a deadline and follows a failover at once.

Cluster mode is detected right after the first call.
"""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any

from coordination.connections import per_test_namespace
from coordination.connections.format_stamps import REDIS_KEY, FormatCheck
from coordination.connections.redis.address import identity_of
from coordination.connections.redis.cluster import ClusterRouter, is_redirect
from coordination.connections.redis.commands import Argument, Command, is_write
from coordination.connections.redis.connection import (
    RedisConnection,
    RedisConnectionLost,
    RedisSubscription,
)
from coordination.connections.redis.errors import (
    READONLY,
    RedisReplyError,
    is_rejection,
    raise_batch_error,
    translate_reply,
)
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.pending_replies import PendingCommands, PendingScript
from coordination.connections.redis.script_guard import HIDE_ABSENT_KEY, guarded, with_absent_key
from coordination.connections.redis.sentinel.pool import PrimaryPool
from coordination.connections.redis.single_server_client import RedisServer
from coordination.connections.redis.slots import slot_of, slot_of_key, with_prefix
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.settings.values import REDIS
from coordination.runtime import clock, deadlines, isolated_run
from coordination.runtime.isolated_run import UsedServer

__all__ = ["Argument", "Command", "RedisStore", "Script"]

CONNECT_MS = 1_000
DEADLINE_MS = 2_000
_TAGS_FOR_ALL_SLOTS = 110_000
"""Every hash slot has a number below this that hashes to it."""
SCAN_COUNT = 1_000
"""The number of keys that one SCAN command examines."""


class RedisStore:
    """One configured Redis server or cluster. Thread-safe, and safe after a fork."""

    format_check: FormatCheck | None = None
    """Set for a store of COORDINATION, until the server's storage format has passed."""

    def __init__(
        self, alias: str, location: str, *, options: Mapping[str, object] | None = None
    ) -> None:
        """Parse the store's settings. No connection is opened before the first command.

        Args:
            alias: the store's name in COORDINATION, for error messages.
            location: a ``redis://``, ``rediss://`` or ``unix://`` URL, or
                ``redis+sentinel://HOST,HOST/SERVICE/DATABASE``.
            options: ``connect_ms`` and ``deadline_ms``, the default timeouts; ``protocol``, 3 for
                RESP3; ``server``, a `CacheServer` that connects in place of the URL; and
                ``store_prefix``, the store's PREFIX.
        """
        limits: Mapping[str, Any] = options or {}
        self.alias = alias
        self._settings = UsedServer(REDIS, alias, location, limits)
        self._store_prefix = _store_prefix_of(limits)
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        server = limits.get("server")
        self._opener = cache(server.opener if server else partial(RedisOpener.of_url, location))
        # A site's factory may import its models or make requests, so it runs only when needed.
        if server is None or not server.has_own_factory:
            self.check_options()
        self.database = identity_of(location)[1]
        """The number of the Redis database."""
        pool = PrimaryPool(
            location,
            self._opener,
            connect_ms=limits.get("connect_ms", CONNECT_MS),
            protocol=limits.get("protocol", 2),
        )
        self._server = RedisServer(alias, pool)
        """The server that LOCATION names."""
        self._cluster: ClusterRouter | None = None
        self._may_be_cluster = True
        """Whether the client has yet to detect if the server is part of a Redis Cluster."""

    @property
    def wire_prefix(self) -> str:
        """What this client puts before each key and channel that it sends.

        Callers name keys without it. A script must derive further keys from its KEYS, and needs
        the full name of a channel. In a test run, it changes after a fork, so do not keep it.
        """
        if isolated_run.current is None:
            return self._store_prefix
        return wire_prefix_of(self._settings)

    @property
    def address(self) -> str:
        """The URL without credentials."""
        return self._server.pool.address

    @property
    def is_standalone(self) -> bool:
        """Whether the server is known to be no cluster, so that a command may have any keys."""
        return not self._may_be_cluster and self._cluster is None

    def check_options(self) -> None:
        """Raise InvalidArgument if an option cannot work. This runs the site's own factory."""
        try:
            with suppress(RedisConnectionLost):  # which the first call reports
                self._opener()
        except ValueError as error:
            message = f"Redis store {self.alias!r}: {error}"
            raise InvalidArgument(message, store=self.alias, reason=str(error)) from None

    def call(self, *command: Argument, deadline_ms: int | None = None) -> Any:
        """Send one command and return its reply: bytes, int, None or a list of these.

        Raises:
            StoreUnavailable: the command was not sent, or Redis cannot serve it now. Not applied.
            OutcomeUnknown: the command was sent, but no complete reply arrived in time.
            NotSupportedByStore: this Redis does not know the command.
            RedisReplyError: any other error reply, such as WRONGTYPE. Not applied.
        """
        return self._single_reply(self._exchange((command,), self._until(deadline_ms)))

    def pipeline(self, commands: Sequence[Command], *, deadline_ms: int | None = None) -> list[Any]:
        """Send the commands in one round trip and return their replies.

        This is not a transaction: if one command fails, the others still run. The first error is
        then raised, as OutcomeUnknown if another command wrote. A PUBLISH that is rejected returns
        0. In a cluster, a command without a key goes to the same server as the command before it.
        """
        replies = self._exchange(commands, self._until(deadline_ms))
        if any(isinstance(reply, CoordinationError) for reply in replies):
            outcomes = []
            for index, (command, reply) in enumerate(zip(commands, replies, strict=True)):
                if command[0] == "PUBLISH" and isinstance(reply, RedisReplyError):
                    replies[index] = 0
                elif isinstance(reply, CoordinationError):
                    outcomes.append(self._translate_error(reply))
                elif is_write(command[0]) and (reply is not None or command[-1] != "XX"):
                    outcomes.append(reply)  # a write that ran: SET XX of a missing key does not
            raise_batch_error(outcomes)
        return replies

    def call_at_key(self, key: Argument, *command: Argument, deadline_ms: int | None = None) -> Any:
        """Send a command that has no key, such as TIME, to the server that holds `key`.

        Returns and raises like `call`.
        """
        return self.pipeline((command, ("EXISTS", key)), deadline_ms=deadline_ms)[0]

    def call_all(self, *command: Argument, deadline_ms: int | None = None) -> dict[str, Any]:
        """Like `call`, but send the command to every primary. Return the replies by address."""
        until = self._until(deadline_ms)
        return {
            server.pool.address: self._single_reply(server.exchange((command,), until))
            for server in self._servers(until)
        }

    def try_connecting(self, *, deadline_ms: int) -> None:
        """Test that every primary accepts a new connection. Raises like `RedisPool.acquire`."""
        until = self._until(deadline_ms)
        for server in self._servers(until):
            server.pool.try_connecting(until)

    def hash_tag_per_primary(self) -> list[str]:
        """Return one hash tag for each primary, which puts a key there. Raises like `call`."""
        primaries = self._servers(self._until(None))
        if self._cluster is None:
            return ["0"]
        tags: dict[RedisServer, str] = {}
        for tag in map(str, range(_TAGS_FOR_ALL_SLOTS)):
            tags.setdefault(self._cluster.server_of(slot_of_key(tag)), tag)
            if len(tags) >= len(primaries):
                break
        return list(tags.values())

    def location_of(self, key: Argument) -> str:
        """Return the URL of the server that holds a key. Raises like `call`."""
        until = self._until(None)
        self._exchange((("EXISTS", key),), until)
        cluster = self._cluster
        slot = slot_of(with_prefix(self.wire_prefix, ("EXISTS", key)))
        server = self._server if cluster is None else cluster.server_of(slot)
        return server.pool.location

    def keys(
        self, pattern: Argument, *, of_type: str | None = None, empty_pages: bool = False
    ) -> Iterator[list[bytes]]:
        """Yield pages of the keys that match. This scans the whole store, and may repeat a key.

        The deadline applies to each page separately. With `empty_pages`, pages without a match are
        yielded too, so that the caller can stop a long scan. Raises like `call`.
        """
        type_filter = () if of_type is None else ("TYPE", of_type)
        for server in self._servers(self._until(None)):
            cursor = b"0"
            while True:
                command: Command = (
                    "SCAN",
                    cursor,
                    "MATCH",
                    pattern,
                    "COUNT",
                    SCAN_COUNT,
                    *type_filter,
                )
                replies = server.exchange(self._renamed((command,)), self._until(None))
                cursor, page = self._single_reply(replies)
                if page or empty_pages:
                    yield self.unprefixed(page)
                if cursor == b"0":
                    break

    def unprefixed(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys in a SCAN reply as callers name them."""
        length = len(self.wire_prefix)
        return [key[length:] for key in keys]

    def begin(self, commands: Sequence[Command]) -> PendingCommands | None:
        """Send the commands without waiting, and return an object from which to read the replies.

        Return None, and send nothing, if no connection is idle or the current call has no time
        left. All commands go to the server of the first command's key.
        """
        if not deadlines.cap_ms(1) or self._must_check_format():
            return None
        commands = self._renamed(commands)
        cluster = self._cluster
        server = self._server if cluster is None else cluster.server_of(slot_of(commands[0]))
        return server.begin(commands)

    def blocking(self, *command: Argument, block_ms: int, deadline_ms: int | None = None) -> Any:
        """Send a command, such as BLPOP, that may block on the server for ``block_ms``.

        The call times out after ``block_ms`` plus ``deadline_ms``, so a dead server is still
        detected.
        """
        timeout_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        return self.call(*command, deadline_ms=block_ms + timeout_ms)

    def script(self, source: str) -> Script:
        """Return a callable for a Lua script. The source is sent only if the server lacks it."""
        return Script(self, source)

    def subscribe(
        self, *channels: str, at_key: str | None = None, deadline_ms: int | None = None
    ) -> RedisSubscription:
        """Subscribe to channels on a dedicated connection. Raises like `call`.

        A cluster forwards a published message to all servers, but PUBLISH counts only the
        subscribers on its own server. So this subscribes on the server that would hold `at_key`,
        by default a key with the channel's name.
        """
        until = self._until(deadline_ms)
        if self._may_be_cluster or self._cluster is not None:
            self._exchange((("EXISTS", at_key or channels[0]),), until)  # updates the slot map
        commands = (("SUBSCRIBE", *channels),)
        server, connection = self._send(commands, until, at_key=at_key)
        try:
            for _ in channels:
                self._single_reply([connection.read(until)])
        except RedisConnectionLost as lost:
            connection.close()
            # Subscribing changes nothing, so the error can say that it was not applied.
            raise server.connection_error(lost, commands, sent=False) from lost
        except BaseException:
            connection.close()
            raise
        return RedisSubscription(connection)

    def close(self) -> None:
        """Close the idle connections. A later command opens a new one."""
        self._server.pool.drop()
        if self._cluster is not None:
            self._cluster.drop()

    def __repr__(self) -> str:
        return f"<RedisStore {self.alias} at {self.address}>"

    def _until(self, deadline_ms: int | None) -> float:
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        return deadlines.cap(clock.monotonic() + limit_ms / 1000)

    def _single_reply(self, replies: Sequence[Any]) -> Any:
        (reply,) = replies
        if isinstance(reply, CoordinationError):
            raise self._translate_error(reply)
        return reply

    def _translate_error(self, reply: CoordinationError) -> CoordinationError:
        """Translate an error reply into one of Concord's errors."""
        if not isinstance(reply, RedisReplyError):
            return reply
        if reply.error_code == READONLY:
            self._server.pool.drop()  # the address may lead to the new primary next time
        return translate_reply(reply, self.alias)

    def _renamed(self, commands: Sequence[Command]) -> Sequence[Command]:
        """Return the commands with a test's namespace and the store's prefix in their keys."""
        if isolated_run.has_ended_for(self._settings):
            raise StoreUnavailable(f"Store {self.alias!r}: the test run is over.", store=self.alias)
        if per_test_namespace.current is not None:
            commands = per_test_namespace.current.redis_commands(self, commands)
        prefix = self.wire_prefix
        return [with_prefix(prefix, command) for command in commands] if prefix else commands

    def _must_check_format(self) -> bool:
        return self.format_check is not None and not self.format_check.is_waived

    def _check_format(self, until: float) -> None:
        """Raise StoreUnavailable if the server has another storage format, or does not answer."""
        check = self.format_check
        if check is None or check.is_waived:
            return
        try:
            if self._may_be_cluster:
                self._route((("PING",),), until)
            # One primary that is down must not stop the calls to the others.
            limit = until if self._cluster is None else (clock.monotonic() + until) / 2
            stamp = self._single_reply(self._route((("GET", REDIS_KEY),), limit))
        except (StoreUnavailable, OutcomeUnknown) as error:
            if self._cluster is not None:
                stamp = None
            elif isinstance(error, StoreUnavailable):
                raise
            else:
                message = f"Redis store {self.alias!r} at {self.address}: nothing was sent"
                raise StoreUnavailable(
                    f"{message}, because the server did not report its format: {error.reason}.",
                    store=self.alias,
                    reason=error.reason,
                ) from error
        check.require(stamp, until)
        self.format_check = None

    def _exchange(self, commands: Sequence[Command], until: float) -> list[Any]:
        if self.format_check is not None:
            self._check_format(until)
        return self._route(commands, until)

    def _route(self, commands: Sequence[Command], until: float) -> list[Any]:
        if self._store_prefix or isolated_run.current or per_test_namespace.current:  # saves a call
            commands = self._renamed(commands)
        if self._cluster is not None:
            return self._cluster.exchange(commands, until)
        replies = self._server.exchange(commands, until)
        if self._may_be_cluster or (
            RedisReplyError in map(type, replies) and any(map(is_redirect, replies))
        ):
            return self._detect_cluster(commands, replies, until)
        return replies

    def _detect_cluster(
        self, commands: Sequence[Command], replies: list[Any], until: float
    ) -> list[Any]:
        """Detect whether the server is part of a cluster, and resend any redirected commands.

        Return the updated replies. The cluster's slot map is loaded as early as the store's first
        command, so that the client already knows the other servers if the configured one later
        fails.
        """
        try:
            cluster = ClusterRouter(self._server, until)
        except CoordinationError as error:
            self._may_be_cluster = self._may_be_cluster and not is_rejection(error)
            if replies and all(map(is_redirect, replies)):
                raise
            return replies
        self._cluster, self._may_be_cluster = cluster, False
        return cluster.complete(commands, replies, until)

    def _send(
        self, commands: Sequence[Command], until: float, *, at_key: str | None = None
    ) -> tuple[RedisServer, RedisConnection]:
        """Send commands without reading the replies, and return the server and connection used.

        In a cluster, all commands go to the server of `at_key`, or of the first command's key.
        """
        self._check_format(until)
        commands = self._renamed(commands)
        if self._cluster is not None:
            (routed, *_) = commands if at_key is None else self._renamed([("EXISTS", at_key)])
            return self._cluster.send(slot_of(routed), commands, until)
        return self._server, self._server.send(commands, until)

    def _servers(self, until: float) -> Sequence[RedisServer]:
        """Return every primary of the Redis Cluster, or the single server outside a cluster."""
        self._check_format(until)
        if self._may_be_cluster:
            self._exchange((("PING",),), until)
        return (self._server,) if self._cluster is None else self._cluster.primaries(until)


class Script:
    """A Lua script that is bound to one store. It runs inside the guard of `script_guard`."""

    def __init__(self, store: RedisStore, source: str) -> None:
        self._store = store
        self._source = source = HIDE_ABSENT_KEY + guarded(source)
        # Redis identifies scripts by SHA-1. It has no security role here.
        self.sha = hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest()

    def __call__(
        self,
        keys: Sequence[Argument],
        arguments: Sequence[Argument] = (),
        *,
        deadline_ms: int | None = None,
    ) -> Any:
        """Run the script and return its reply. Raises like ``RedisStore.call``.

        If the script fails after a write, the error is OutcomeUnknown. The script is called with
        EVALSHA, and then with EVAL if the server lacks it. Both attempts share one deadline.
        """
        store = self._store
        until = store._until(deadline_ms)
        tail = self._tail(keys, arguments)
        replies = store._exchange((("EVALSHA", self.sha, *tail),), until)
        if type(replies[0]) is bytes:  # the fast path of locks and counters
            return replies[0]
        if _is_noscript(replies[0]):
            replies = store._exchange((("EVAL", self._source, *tail),), until)
        return store._single_reply(replies)

    def begin(
        self, keys: Sequence[Argument], arguments: Sequence[Argument] = (), *, deadline_ms: int
    ) -> PendingScript:
        """Send the script without waiting for its reply.

        Raises StoreUnavailable if it was not sent. A server that lacks the script (see `load`)
        replies NOSCRIPT and does not run it.
        """
        store = self._store
        command = ("EVALSHA", self.sha, *self._tail(keys, arguments))
        server, connection = store._send((command,), store._until(deadline_ms))
        return PendingScript(server.pool, connection)

    def load(self, *, deadline_ms: int | None = None) -> None:
        """Load the script into every server in advance. Raises like `__call__`."""
        self._store.call_all("SCRIPT", "LOAD", self._source, deadline_ms=deadline_ms)

    def many(
        self,
        calls: Sequence[tuple[Sequence[Argument], Sequence[Argument]]],
        *,
        deadline_ms: int | None = None,
    ) -> list[Any]:
        """Run the script once for each pair of keys and arguments, all in one round trip.

        This is not a transaction: the reply of a failed call is returned as a CoordinationError.
        StoreUnavailable or OutcomeUnknown is raised only if it applies to all calls.
        """
        store = self._store
        until = store._until(deadline_ms)
        tails = [self._tail(keys, arguments) for keys, arguments in calls]
        replies = store._exchange([("EVALSHA", self.sha, *tail) for tail in tails], until)
        # Send the source with the first call only: that loads it for the calls behind it. In a
        # cluster, each further server that lacks the script takes another round.
        while not_loaded := [index for index, reply in enumerate(replies) if _is_noscript(reply)]:
            first, *others = not_loaded
            retries = [
                ("EVAL", self._source, *tails[first]),
                *(("EVALSHA", self.sha, *tails[index]) for index in others),
            ]
            try:
                retry_replies = store._exchange(retries, until)
            except StoreUnavailable as error:
                if len(not_loaded) == len(calls):
                    raise
                retry_replies = [error] * len(not_loaded)  # the other calls did run
            for index, reply in zip(not_loaded, retry_replies, strict=True):
                replies[index] = reply
        return [
            store._translate_error(reply) if isinstance(reply, RedisReplyError) else reply
            for reply in replies
        ]

    def _tail(self, keys: Sequence[Argument], arguments: Sequence[Argument]) -> Command:
        """Return the part of an EVAL or EVALSHA command that follows the script."""
        if not self._store.is_standalone:
            keys = with_absent_key(keys)
        return (str(len(keys)), *keys, *arguments)


def wire_prefix_of(server: UsedServer) -> str:
    """Return what precedes the keys and channels of a store: its PREFIX, and a test run's."""
    of_store, of_run = _store_prefix_of(server.options), isolated_run.prefix_on(server)
    # An account's ACL may allow only the keys that begin with "concord:".
    return f"{of_store}concord:{of_run}:" if of_run else of_store


def _store_prefix_of(options: Mapping[str, object]) -> str:
    return f"{options['store_prefix']}:" if "store_prefix" in options else ""


def _is_noscript(reply: Any) -> bool:
    """Return whether the server lacks the script. Nothing ran then, so it is safe to send again."""
    return isinstance(reply, RedisReplyError) and reply.error_code == "NOSCRIPT"
