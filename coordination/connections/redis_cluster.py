"""The servers of one Redis in cluster mode: each command goes to the one that has its key.

`MOVED`, `ASK` and `TRYAGAIN` say that the command was not run, so it is sent again, also what must
not be run twice. While a slot is on its way to another server, a script that needs keys of both
waits for the end of that.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from coordination import clock
from coordination.connections.redis_errors import RedisReplyError, translate_reply
from coordination.connections.redis_server import Command, Server
from coordination.connections.redis_slots import (
    Address,
    SlotMap,
    leaders_of,
    redirection,
    slot_of,
)
from coordination.connections.redis_wire import Wire
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.pauses import pause_ms

_ELSEWHERE = frozenset({"MOVED", "ASK", "TRYAGAIN"})
"""What a server says that does not have the key, or not yet."""
ASK_S = 0.5
"""How long a server may take to say who serves what, before another is asked."""
READ_S = 0.05
"""Replies that have come are read also when another server has used up the deadline."""
AGAIN_MS, AGAIN_MS_MAX = 2, 50
"""The pause before a command is sent again whose slot is on its way."""
_WHO_SERVES: Command = ("CLUSTER", "SLOTS")
_ASKING: Command = ("ASKING",)
_UNSENT = object()

Replies = list[Any]


class Route(NamedTuple):
    """Where some commands of a batch go."""

    server: Server
    is_asking: bool = False
    """Its slot is still another's, who sent us here."""


class Part(NamedTuple):
    """Commands of a batch under way to one server."""

    indexes: Sequence[int]
    commands: Sequence[Command]
    route: Route
    wire: Wire


class Cluster:
    """Who serves what, as far as this process has heard. All its threads share it."""

    def __init__(self, seed: Server, until: float) -> None:
        """Ask `seed`, the server that LOCATION names.

        Raises CoordinationError; `is_refusal` of it where this is no cluster.
        """
        self._seed = seed
        self._map = _map_of(seed, until)
        self._servers: dict[Address, Server] = {}
        self._doubted: Server | None = None
        """It is silent, or cut off from the others: one of those may have its slots by now."""

    def exchange(self, commands: Sequence[Command], until: float) -> Replies:
        """As `Server.exchange`. Where some of several servers fail, their error is the reply."""
        if len(commands) == 1 and self._doubted is None:
            # Nearly every call; the way of batches would take half as much time again.
            server, wire = self.send(slot_of(commands[0]), commands, until)
            replies = self._read(server, wire, commands, until)
            return self.complete(commands, replies, until) if is_elsewhere(replies[0]) else replies
        return self.complete(commands, [_UNSENT] * len(commands), until)

    def complete(self, commands: Sequence[Command], replies: Replies, until: float) -> Replies:
        """`replies`, with those of the right server instead of each that says where it is."""
        own = [slot_of(command) for command in commands]
        leaders = leaders_of(own)
        slots = [own[leader] for leader in leaders]
        attempts = 0
        while left := [i for i, leader in enumerate(leaders) if is_elsewhere(replies[leader])]:
            attempts += 1
            if attempts > 2 and not _pause(attempts - 2, until):
                break
            said = {index: replies[leaders[index]] for index in left}
            self._heed(said, until)
            routes: dict[Route, list[int]] = {}
            for index, reply in said.items():
                routes.setdefault(self._route(slots[index], reply), []).append(index)
            self._deliver(commands, slots, routes, replies, until)
        _raise_common_failure(replies)
        return replies

    def server_of(self, slot: int | None) -> Server:
        """Who serves a slot, as far as is known; for None anybody."""
        owner = self._map.owners[slot] if slot is not None else None
        if owner is not None:
            return self._at(owner)
        primaries = map(self._at, self._map.primaries)
        return next((each for each in primaries if each is not self._doubted), self._seed)

    def send(
        self, slot: int | None, commands: Sequence[Command], until: float
    ) -> tuple[Server, Wire]:
        """As `Server.send`, to who serves the slot; where that one is away, to who does by now."""
        server = self.server_of(slot)
        try:
            return server, server.send(commands, until)
        except StoreUnavailable:
            self._doubted = server
            self.learn(until)
            other = self.server_of(slot)
            if other is server:
                raise
            return other, other.send(commands, until)

    def primaries(self, until: float) -> list[Server]:
        """All who have keys now."""
        self.learn(until)
        return [self._at(each) for each in self._map.primaries]

    def drop(self) -> None:
        """Close the idle connections."""
        for server in list(self._servers.values()):
            server.pool.drop()

    def learn(self, until: float, *, told_by: Server | None = None) -> None:
        """Ask who serves what: first who certainly knows, last who was silent.

        What was known stands if nobody answers.
        """
        doubted, self._doubted = self._doubted, None
        everybody = map(self._at, (*self._map.primaries, *self._map.replicas))
        others = [each for each in (*everybody, self._seed) if each is not doubted]
        for server in (told_by, *others, doubted):
            if server is not None:
                with suppress(CoordinationError):
                    self._map = _map_of(server, until)
                    self._leave_strangers()
                    return

    def _at(self, address: Address) -> Server:
        known = self._servers.get(address)
        # Of two threads that make one the first prevails.
        return known or self._servers.setdefault(address, self._seed.sibling(*address))

    def _leave_strangers(self) -> None:
        """Forget who is no more in the cluster; what is open to it is closed with its pool."""
        members = {*self._map.primaries, *self._map.replicas}
        known = list(self._servers.items())
        self._servers = {address: each for address, each in known if address in members}

    def _heed(self, said: Mapping[int, Any], until: float) -> None:
        """Learn anew who serves what if the replies, or silence, say that it has changed."""
        for reply in said.values():
            if reply is not _UNSENT and reply.word == "MOVED":
                self.learn(until, told_by=self._at(redirection(str(reply), asked=self._seed.host)))
                return
        if self._doubted is not None:
            self.learn(until)

    def _route(self, slot: int | None, reply: Any) -> Route:
        if reply is not _UNSENT and reply.word == "ASK":
            address = redirection(str(reply), asked=self._seed.host)
            return Route(self._at(address), is_asking=True)
        return Route(self.server_of(slot))

    def _deliver(
        self,
        commands: Sequence[Command],
        slots: Sequence[int | None],
        routes: Mapping[Route, Sequence[int]],
        replies: Replies,
        until: float,
    ) -> None:
        """Send each server its part, then read what they all reply."""
        under_way: list[Part] = []
        try:
            for route, indexes in routes.items():
                part = [commands[index] for index in indexes]
                try:
                    if route.is_asking:
                        part = [each for command in part for each in (_ASKING, command)]
                        server, wire = route.server, route.server.send(part, until)
                    else:
                        server, wire = self.send(slots[indexes[0]], part, until)
                except (StoreUnavailable, OutcomeUnknown) as error:
                    _put(replies, indexes, [error] * len(indexes))
                else:
                    under_way.append(Part(indexes, part, Route(server, route.is_asking), wire))
            while under_way:
                self._receive(under_way.pop(), replies, until)
        except BaseException:
            # Their replies would be taken for those to other commands.
            for each in under_way:
                each.wire.close()
            raise

    def _read(
        self, server: Server, wire: Wire, commands: Sequence[Command], until: float
    ) -> Replies:
        """As `Server.receive`; who cannot serve is doubted."""
        try:
            replies = server.receive(wire, commands, until)
        except OutcomeUnknown:
            self._doubted = server
            raise
        if RedisReplyError in map(type, replies) and any(map(_is_down, replies)):
            self._doubted = server
        return replies

    def _receive(self, part: Part, replies: Replies, until: float) -> None:
        server, is_asking = part.route
        # Another server may have used up the deadline while these replies came.
        until = max(until, clock.monotonic() + READ_S)
        try:
            found = self._read(server, part.wire, part.commands, until)
        except OutcomeUnknown as error:
            _put(replies, part.indexes, [error] * len(part.indexes))
        else:
            _put(replies, part.indexes, found[1::2] if is_asking else found)


def _is_down(reply: Any) -> bool:
    """Whether the server sees too few of the others, who may go on without it."""
    return isinstance(reply, RedisReplyError) and reply.word == "CLUSTERDOWN"


def is_elsewhere(reply: Any) -> bool:
    """Whether a command was not run, and another server is to be asked, or this one later."""
    return reply is _UNSENT or (isinstance(reply, RedisReplyError) and reply.word in _ELSEWHERE)


def _map_of(server: Server, until: float) -> SlotMap:
    (reply,) = server.exchange((_WHO_SERVES,), min(until, clock.monotonic() + ASK_S))
    if isinstance(reply, RedisReplyError):
        raise translate_reply(reply, server.alias)
    if not reply:
        # Who was removed from the cluster has forgotten the others, and we must not.
        raise StoreUnavailable(
            f"Redis store {server.alias!r} at {server.pool.address} is a cluster without slots.",
            store=server.alias,
        )
    return SlotMap.read(reply, asked=server.host)


def _put(replies: Replies, indexes: Sequence[int], found: Sequence[Any]) -> None:
    for index, reply in zip(indexes, found, strict=True):
        replies[index] = reply


def _pause(attempts: int, until: float) -> bool:
    """Wait a little; False, at once, where that would be too long."""
    wait_s = pause_ms(attempts, base_ms=AGAIN_MS, cap_ms=AGAIN_MS_MAX) / 1000
    if clock.monotonic() + wait_s >= until:
        return False
    time.sleep(wait_s)
    return True


def _raise_common_failure(replies: Replies) -> None:
    """What no server did at all fails as with one server; unknown if that is so of any."""
    failed = [each for each in replies if isinstance(each, StoreUnavailable | OutcomeUnknown)]
    if failed and len(failed) == len(replies):
        raise next((each for each in failed if isinstance(each, OutcomeUnknown)), failed[0])
