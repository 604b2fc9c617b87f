"""Values of a cache in Redis each of whose keys may have one owner: nobody else changes it."""

from collections.abc import Sequence
from enum import Enum

from coordination.caches.owning import Ownership
from coordination.caches.placing import Placing
from coordination.caches.stores.owned_script import (
    ASK,
    MEEK,
    MUST,
    NOBODY,
    Heir,
    OwnedScript,
    Patience,
    kept,
)
from coordination.caches.stores.redis import RedisValues, escaped, read_stored, source
from coordination.caches.types import Stored
from coordination.connections.redis import RedisStore, Script
from coordination.exceptions import CoordinationError, InvalidArgument, OutcomeUnknown
from coordination.kernel.names import validate_name
from coordination.kernel.reprs import short_repr

ANYBODY = "*"
DRAIN = b"d"
"""Tells a node that it is to own nothing more."""
DRAINED_MS = 24 * 3_600_000
"""For so long it is told so when it renews its lease, should it have been stopped or not hear."""
STAY_MS = 1_000
"""Who had a key for so long was not disturbed by losing it."""
FIGHTS_FREE, REST_MS, REST_MS_MAX = 3, 100, 10_000
"""After so many quick changes of owner a key is nobody's for a while, twice as long each time."""


class Standing(Enum):
    """What a node was when it renewed its lease."""

    NEW = b"new"
    """None: others may have had what it owned."""
    THERE = b"there"
    DRAINED = b"drained"
    """It is to be none any more, and has no other lease."""


class OwnedValues(RedisValues):
    """The values of one cache, as one of its nodes reads and changes them.

    A change waits until the owner of its key has let go, or has been silent for a lease. Raises as
    `RedisValues`; StoreUnavailable also where an owner does not let go within the deadline.
    """

    def __init__(
        self,
        store: RedisStore,
        *,
        name: str,
        ownership: Ownership,
        placing: Placing,
        steals: bool,
    ) -> None:
        """Nothing is sent.

        Args:
            store: the Redis.
            name: tells the caches of one database apart.
            ownership: what this node owns.
            placing: who is to own what nobody owns.
            steals: whether this node takes all that it reads, also from others.
        """
        self.ownership = ownership
        self._placing = placing
        self._steals = steals
        super().__init__(store, name=name)
        self.nodes = f"{self.prefix}node:"
        self._owner = f"{self.prefix}owner:".encode()
        # What is owned already, or nobody's, is read without waiting: also the listener does that.
        self._fetch = self._fetching(lambda _: ownership.node, MEEK)
        self._steal = self._fetching(lambda _: ownership.node, ASK)
        self._recall = self._fetching(lambda _: None, ASK)
        self._release = store.script(source("release"))
        self._join = store.script(source("join"))

    def changing(self, verb: str) -> Script:
        """See `RedisValues.changing`."""
        if verb == "delete":
            # What is gone needs no owner. The version stands behind whether there was a value.
            return OwnedScript(
                self.store, verb, self.prefix, self.ownership, heir=lambda _: None, number_at=1
            )
        heir = self._placing.after_write
        return OwnedScript(self.store, verb, self.prefix, self.ownership, heir=heir)

    def _fetching(self, heir: Heir, manner: str) -> OwnedScript:
        return OwnedScript(
            self.store, "fetch", self.prefix, self.ownership, heir=heir, manner=manner
        )

    def read(self, keys: Sequence[bytes], *, deadline_ms: int | None = None) -> list[Stored | None]:
        """See `RedisValues.read`. What this node owns, it owns for another lease."""
        ways = {key: self._way(key) for key in keys}
        found: dict[bytes, Stored | None] = {}
        for way in set(ways.values()):
            mine = [key for key in keys if ways[key] is way]
            if way is None:
                found.update(zip(mine, super().read(mine, deadline_ms=deadline_ms), strict=True))
                continue
            replies = way.many([self._call(key, b"") for key in mine], deadline_ms=deadline_ms)
            for key, reply in zip(mine, replies, strict=True):
                if isinstance(reply, CoordinationError):
                    raise reply
                found[key] = None if reply is None else read_stored(None, *reply)
        return [found[key] for key in keys]

    def clear(self) -> list[int]:
        """See `RedisValues.clear`. It waits until no owner has a value of before in its memory.

        Until then some may still read what others do not see any more.
        """
        cleared = super().clear()
        owned = self.ownership.lines
        try:
            for page in self.keys(self._owner):
                names = [name.removeprefix(self._owner) for name in page]
                calls = [self._call(key, b"") for key in names if key not in owned]
                for reply in self._recall.many(calls) if calls else ():
                    if isinstance(reply, CoordinationError):
                        raise reply
        except CoordinationError as error:
            raise OutcomeUnknown(
                f"The cache is cleared, but others may go on to read from it: {error}",
                store=self.alias,
            ) from error
        return cleared

    def owner(self, key: bytes) -> str | None:
        """The node that owns a key, if one does."""
        record = self.store.call("GET", self._owner + key)
        node = NOBODY if record is None else record.split(b" ", 1)[0].decode()
        is_there = node != NOBODY and self.store.call("EXISTS", self.nodes + node)
        return node if is_there else None

    def nodes_there(self) -> list[str]:
        """The nodes that can be given keys now: they listen, and have a lease."""
        pattern = escaped(self.nodes.encode()) + b"*"
        leases = self.store.beside(self.nodes, "PUBSUB", "CHANNELS", pattern)
        there = self.store.call("MGET", *leases) if leases else ()
        return sorted(
            lease.decode().removeprefix(self.nodes)
            for lease, value in zip(leases, there, strict=True)
            if value is not None
        )

    def hand_over(self, key: bytes, to: str) -> bool:
        """Make a node the owner of a key; False where there is no value.

        Raises InvalidArgument when there is no such node: then the key stays where it is.
        """
        validate_name(to, what="node")
        call = self._call(key, b"")
        patience = Patience(self.deadline_ms)
        while True:
            state, reply = self._fetch.once(call, node=ANYBODY, epoch=0, heir=to, manner=MUST)
            if state == b"gone":
                raise self._no_node(to)
            if state != b"busy":
                return reply is not None
            if not patience.pause():
                raise kept(reply, store=self.store, deadline_ms=None)

    def drain(self, node: str) -> None:
        """Have another node own nothing until its process ends, and wait until it is none.

        Raises InvalidArgument when there is no such node, and OutcomeUnknown when it is one still
        at the deadline: it will be none when it hears of this.
        """
        validate_name(node, what="node")
        lease, drained = self._lease_of(node)
        if not self.store.beside(lease, "PUBSUB", "NUMSUB", lease)[1]:
            raise self._no_node(node)
        self.store.pipeline([("SET", drained, "", "PX", DRAINED_MS), ("PUBLISH", lease, DRAIN)])
        patience = Patience(self.deadline_ms)
        while self.store.call("EXISTS", lease):
            if not patience.pause():
                raise OutcomeUnknown(
                    f"Node {node!r} was told to own nothing more, and did not within "
                    f"{self.deadline_ms} ms.",
                    store=self.alias,
                )

    def join(self, lease_ms: int) -> Standing:
        """Be a node for so long from now, unless it was drained."""
        return Standing(self._join(self._lease_of(self.ownership.node), (lease_ms,)))

    def is_drained(self) -> bool:
        """Return whether this node was asked to drain in this database."""
        return bool(self.store.call("EXISTS", self._lease_of(self.ownership.node)[1]))

    def leave(self, *, deadline_ms: int | None = None) -> None:
        """Be no node any more: what it owned is anybody's."""
        self.store.call("DEL", *self._lease_of(self.ownership.node), deadline_ms=deadline_ms)

    def let_go(self, key: bytes, epoch: int) -> None:
        """Tell the store that this node does not own a key any more."""
        limits = (STAY_MS, FIGHTS_FREE, REST_MS, REST_MS_MAX)
        self._release((self._owner + key,), (self.ownership.node, epoch, *limits))

    def _lease_of(self, node: str) -> tuple[str, str]:
        """What is there while it is a node, and what once it was drained."""
        return f"{self.nodes}{node}", f"{self.prefix}drained:{node}"

    def _no_node(self, name: str) -> InvalidArgument:
        there = ", ".join(self.nodes_there()) or "none"
        return InvalidArgument(
            f"No node {short_repr(name, 100)} takes part in this cache; there are: {there}.",
            store=self.alias,
        )

    def _way(self, key: bytes) -> OwnedScript | None:
        """How this node becomes, or stays, the owner of what it reads; None if it does not."""
        owned = self.ownership
        if owned.is_drained:
            return None
        if key in owned.lines:
            return self._fetch
        if self._steals:
            return self._steal
        return self._fetch if self._placing.after_read(key) == owned.node else None
