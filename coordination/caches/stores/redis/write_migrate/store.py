"""The Redis store of a write-migrate cache. While a process (node) owns a key, only that process
may change the key.
"""

from collections.abc import Sequence
from enum import Enum

from coordination.caches.core.partial_writes import after_write
from coordination.caches.core.types import StoredValue
from coordination.caches.stores.redis.store import (
    LUA,
    RedisValueStore,
    escape_glob,
    parse_stored,
)
from coordination.caches.stores.redis.write_migrate.owner_script import (
    FORCE,
    NO_OWNER,
    PASSIVE,
    REQUEST,
    NextOwner,
    OwnerCheckedScript,
    ReleaseBackoff,
    not_released_error,
)
from coordination.caches.stores.redis.write_migrate.ownership import NodeOwnership, PlacementPolicy
from coordination.connections.redis.store import RedisStore, Script
from coordination.exceptions import CoordinationError, InvalidArgument, OutcomeUnknown
from coordination.kernel.names import validate_identifier
from coordination.kernel.reprs import short_repr

ANY_NODE = "*"
DRAIN = b"d"
"""The message that tells a node to stop owning keys."""
DRAINED_MS = 24 * 3_600_000
"""How long Redis stores a request for a process to stop owning keys (a drain request).

A process that was frozen or missed the Pub/Sub message finds the request when it next renews its
lease.
"""
UNCONTENDED_MS = 1_000
"""A key counts as contended if its owner changes again within this time.

After repeated quick changes, the key is left unowned for a cooldown; see `FREE_TRANSFERS`.
"""
FREE_TRANSFERS, COOLDOWN_MS, COOLDOWN_MS_MAX = 3, 100, 10_000
"""Limits that stop a contended cache key from moving between processes all the time.

After `FREE_TRANSFERS` quick changes of owner, the key stays unowned for a cooldown. The cooldown
doubles each time, from `COOLDOWN_MS` up to `COOLDOWN_MS_MAX`.
"""


class NodeStatus(Enum):
    """The result of a process's attempt to renew its lease on the cache keys that it owns.

    The values are replies of renew_node_lease.lua.
    """

    NEW = b"new"
    """The process had no lease and got a new one. Other processes may have taken its keys
    meanwhile.
    """
    RENEWED = b"renewed"
    DRAINED = b"drained"
    """The process was told to stop owning cache keys, and gets no new lease."""


class OwnedValueStore(RedisValueStore):
    """One process's access to the values of a write-migrate cache in Redis.

    A write to a key that another process owns waits until the owner releases the key or the owner's
    lease expires. If neither happens within the deadline, the write raises StoreUnavailable.
    """

    def __init__(
        self,
        store: RedisStore,
        *,
        name: str,
        ownership: NodeOwnership,
        placement: PlacementPolicy,
        steals: bool,
    ) -> None:
        """Set up the store without contacting Redis.

        Args:
            store: the cache's Redis.
            name: identifies the cache within its Redis database.
            ownership: the keys that this node owns.
            placement: chooses the owner of an unowned key.
            steals: whether this node takes ownership of every key that it reads.
        """
        self.ownership = ownership
        self._placement = placement
        self._steals = steals
        super().__init__(store, name=name)
        self.nodes = f"{self.prefix}node:"
        self._owner = f"{self.prefix}owner:".encode()
        # This read never waits for another owner, because the listener thread uses it too.
        self._fetch = self._fetch_script(lambda _: ownership.node, PASSIVE)
        self._steal = self._fetch_script(lambda _: ownership.node, REQUEST)
        self._request_release = self._fetch_script(lambda _: None, REQUEST)
        self._release = store.script(LUA.source("write_migrate/release_key"))
        self._renew_lease = store.script(LUA.source("write_migrate/renew_node_lease"))

    def mutation_script(self, operation: str) -> Script:
        """Return the Lua script for an operation that changes values, such as "set".

        Unlike the base class's script, this one checks which process owns the key.
        """
        if operation == "delete":
            # A deleted key needs no owner. The version is the second field of the reply.
            return OwnerCheckedScript(
                self.store,
                operation,
                self.prefix,
                self.ownership,
                next_owner=lambda _: None,
                number_at=1,
            )
        next_owner = self._placement.after_write
        return OwnerCheckedScript(
            self.store, operation, self.prefix, self.ownership, next_owner=next_owner
        )

    def _fetch_script(self, next_owner: NextOwner, mode: str) -> OwnerCheckedScript:
        return OwnerCheckedScript(
            self.store, "fetch", self.prefix, self.ownership, next_owner=next_owner, mode=mode
        )

    def read(
        self, keys: Sequence[bytes], *, deadline_ms: int | None = None
    ) -> list[StoredValue | None]:
        """Read values; see `RedisValueStore.read`.

        Reading a key that this process owns also extends its ownership of the key.
        """
        scripts = {key: self._read_script(key) for key in keys}
        values: dict[bytes, StoredValue | None] = {}
        for script in set(scripts.values()):
            script_keys = [key for key in keys if scripts[key] is script]
            if script is None:
                values.update(
                    zip(
                        script_keys, super().read(script_keys, deadline_ms=deadline_ms), strict=True
                    )
                )
                continue
            replies = script.many(
                [self._call(key, b"") for key in script_keys], deadline_ms=deadline_ms
            )
            for key, reply in zip(script_keys, replies, strict=True):
                if isinstance(reply, CoordinationError):
                    raise reply
                values[key] = None if reply is None else parse_stored(None, *reply)
        return [values[key] for key in keys]

    def clear(self) -> list[int]:
        """Delete every value of this cache, and wait until every process has released its keys.

        Until then, a process can still read a cleared value that it owns from its memory. Return
        the sequence number of the clear in each shard (group of keys).
        """
        cleared = super().clear()
        owned = self.ownership.tracked_keys
        try:
            for page in self.keys(self._owner):
                names = [name.removeprefix(self._owner) for name in page]
                calls = [self._call(key, b"") for key in names if key not in owned]
                for reply in self._request_release.many(calls) if calls else ():
                    if isinstance(reply, CoordinationError):
                        raise reply
        except CoordinationError as error:
            raise OutcomeUnknown(
                "The cache was cleared in Redis, but the processes that own keys may still read "
                f"old values from their memory: {error}",
                store=self.alias,
            ) from error
        return cleared

    def owner(self, key: bytes) -> str | None:
        """Return the name of the process (node) that owns a key, or None if no live process
        does.
        """
        record = self.store.call("GET", self._owner + key)
        node = NO_OWNER if record is None else record.split(b" ", 1)[0].decode()
        is_live = node != NO_OWNER and self.store.call("EXISTS", self.nodes + node)
        return node if is_live else None

    def live_nodes(self) -> list[str]:
        """Return the names of the processes (nodes) that can own keys now.

        Those are the processes that are subscribed to their own Pub/Sub channel and have an
        unexpired lease.
        """
        pattern = escape_glob((self.store.wire_prefix + self.nodes).encode()) + b"*"
        channels = self.store.call_at_key(self.nodes, "PUBSUB", "CHANNELS", pattern)
        leases = self.store.unprefixed(channels)
        live = self.store.call("MGET", *leases) if leases else ()
        return sorted(
            lease.decode().removeprefix(self.nodes)
            for lease, value in zip(leases, live, strict=True)
            if value is not None
        )

    def transfer(self, key: bytes, to: str) -> bool:
        """Make the process (node) named `to` the owner of a key. Return False if the key has no
        value.

        Raises InvalidArgument, and leaves the owner unchanged, if that process is not live. Raises
        StoreUnavailable if the current owner does not release the key in time.
        """
        validate_identifier(to, what="node")
        call = self._call(key, b"")
        backoff = ReleaseBackoff(self.deadline_ms)
        while True:
            state, reply = self._fetch.once(call, node=ANY_NODE, epoch=0, next_owner=to, mode=FORCE)
            if state == b"gone":
                raise self._unknown_node_error(to)
            if state != b"busy":
                return reply is not None
            if not backoff.pause():
                raise not_released_error(reply, store=self.store, deadline_ms=None)

    def drain(self, node: str) -> None:
        """Tell another process (node) to give up its cache keys, and wait until its lease ends.

        That process then owns no keys for as long as it runs. Raises InvalidArgument if it is not
        live. Raises OutcomeUnknown if it still has a lease at the deadline; it will give up its
        keys when it receives the request.
        """
        validate_identifier(node, what="node")
        lease, drained = self._node_keys(node)
        if not self.store.call_at_key(lease, "PUBSUB", "NUMSUB", lease)[1]:
            raise self._unknown_node_error(node)
        self.store.pipeline([("SET", drained, "", "PX", DRAINED_MS), ("PUBLISH", lease, DRAIN)])
        backoff = ReleaseBackoff(self.deadline_ms)
        with after_write(f"Node {node!r} was asked to drain, but its lease could not be read"):
            while self.store.call("EXISTS", lease):
                if not backoff.pause():
                    raise OutcomeUnknown(
                        f"Node {node!r} did not confirm the drain request within "
                        f"{self.deadline_ms} ms. It will stop owning keys when it receives the "
                        "request.",
                        store=self.alias,
                    )

    def renew_lease(self, lease_ms: int) -> NodeStatus:
        """Start or extend the lease that lets this process own cache keys.

        A process that has been told to stop owning keys gets no lease, and the result is `DRAINED`.
        """
        return NodeStatus(self._renew_lease(self._node_keys(self.ownership.node), (lease_ms,)))

    def is_drained(self) -> bool:
        """Return whether Redis has a request for this process to stop owning keys."""
        return bool(self.store.call("EXISTS", self._node_keys(self.ownership.node)[1]))

    def end_lease(self, *, deadline_ms: int | None = None) -> None:
        """End this process's lease on the keys that it owns, so that any process can take them."""
        self.store.call("DEL", *self._node_keys(self.ownership.node), deadline_ms=deadline_ms)

    def release_key(self, key: bytes, epoch: int) -> None:
        """Tell Redis that this process no longer owns a key.

        `epoch` numbers the period of ownership that ends, so a delayed call cannot end a later one.
        """
        limits = (UNCONTENDED_MS, FREE_TRANSFERS, COOLDOWN_MS, COOLDOWN_MS_MAX)
        self._release((self._owner + key,), (self.ownership.node, epoch, *limits))

    def _node_keys(self, node: str) -> tuple[str, str]:
        """Return the Redis keys of a process's ownership lease and of its drain request.

        A drain request tells the process to stop owning cache keys.
        """
        return f"{self.nodes}{node}", f"{self.prefix}drained:{node}"

    def _unknown_node_error(self, name: str) -> InvalidArgument:
        live = ", ".join(self.live_nodes()) or "none"
        return InvalidArgument(
            f"Node {short_repr(name, 100)} is not a live node of this cache. Live nodes: {live}.",
            store=self.alias,
        )

    def _read_script(self, key: bytes) -> OwnerCheckedScript | None:
        """Return the Lua script that reads a key and makes or keeps this process its owner.

        Return None if this process should read the key without owning it.
        """
        ownership = self.ownership
        if ownership.is_drained:
            return None
        if key in ownership.tracked_keys:
            return self._fetch
        if self._steals:
            return self._steal
        return self._fetch if self._placement.after_read(key) == ownership.node else None
