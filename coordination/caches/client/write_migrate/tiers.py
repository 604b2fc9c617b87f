"""Holds a process's in-memory state for a write-migrate cache, and renews its ownership lease.

In such a cache, a process becomes the owner of the keys that it writes. A background thread renews
the lease, without which that ownership expires.
"""

import atexit
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from coordination import runtime
from coordination.caches.client.consistency_levels import ReadContext
from coordination.caches.client.near_cache import NearCache
from coordination.caches.client.notification_listener import IDLE_S, ChangeListener
from coordination.caches.client.options import CacheOptions
from coordination.caches.client.tiers import Tiers
from coordination.caches.client.write_migrate.initial_owner import make_placement
from coordination.caches.client.write_migrate.options import (
    WRITE_MIGRATE_KEYS,
    NonOwnerReads,
    parse_owner_options,
)
from coordination.caches.core.checkpoints import Checkpoint
from coordination.caches.core.types import NEVER, CacheEntry, LocalCopy
from coordination.caches.stores.redis.store import RedisValueStore
from coordination.caches.stores.redis.write_migrate.owner_script import LEASE_SAFETY_FACTOR
from coordination.caches.stores.redis.write_migrate.ownership import NodeOwnership
from coordination.caches.stores.redis.write_migrate.store import DRAIN, NodeStatus, OwnedValueStore
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.runtime import clock, hand_overs

RELEASE_REQUEST, OWNERSHIP_GRANTED = b"r ", b"g "
"""Prefixes of two Pub/Sub messages that are sent to a single process (node).

The first asks the process to release a key that another process wants. The second notifies it that
it now owns a key.
"""
END_LEASE_MS = 500
"""How long an exiting process waits for Redis to delete the process's lease on its cache keys."""


class WriteMigrateTiers(Tiers):
    """The per-process state of a write-migrate cache: local copies, Redis values and owned keys.

    No other process can change a key that this process owns, so such a key is read from memory at
    every consistency level.
    """

    OPTIONS = WRITE_MIGRATE_KEYS
    values: OwnedValueStore
    listener: OwnerListener

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        self._owner_options = parse_owner_options(options)
        super().__init__(location, name=name, options=options)
        if options.near:  # only a process with local copies can own keys
            self.ownership.start_listener = self.listener.request_probe
        _open_tiers.add(self)
        self.bypasses_copies = self._owner_options.non_owner_reads is not NonOwnerReads.SNAPSHOT
        """Whether keys that other nodes own are always read from Redis."""
        self.serves_stale = self.serves_stale and not self.bypasses_copies

    def make_value_store(self, store: RedisStore) -> RedisValueStore:
        """Create the object that reads and writes the cache's values in Redis.

        Also set up the tracking of which keys this process owns.
        """
        self.ownership = NodeOwnership(max_keys=self.options.entries_max)
        self.placement = make_placement(self._owner_options.owner, self.ownership)
        return OwnedValueStore(
            store,
            name=self.name,
            ownership=self.ownership,
            placement=self.placement,
            steals=self._owner_options.non_owner_reads is NonOwnerReads.STEAL,
        )

    def make_listener(self, *, resend_after_s: float) -> ChangeListener:
        """Create the listener for change notifications, which also renews key ownership.

        `resend_after_s` is how long it waits for Redis to answer a ping before sending another.
        """
        return OwnerListener(
            self.values,
            self.near,
            resend_after_s=resend_after_s,
            lease_ms=self._owner_options.lease_ms,
            fetch=self.fetch,
            update_nodes=self.placement.update_nodes,
        )

    def read_copies(
        self, keys: Sequence[bytes], context: ReadContext | None
    ) -> dict[bytes, LocalCopy]:
        """Return the copies of the keys that this process owns, and those that READS allows."""
        runtime.check_fork()
        now = clock.monotonic()
        copies = {}
        if any(self.ownership.current_version(key, now) is not None for key in keys):
            # Redis may have evicted the record that makes other writers ask the owner.
            checkpoint = self._checkpoint()
            copies = {key: copy for key in keys if (copy := self._owned_copy(key, checkpoint))}
        if not self.bypasses_copies:
            copies |= super().read_copies([key for key in keys if key not in copies], context)
        return copies

    def local_copy(self, key: bytes) -> LocalCopy | None:
        """Return the key's local copy if it may be served without asking Redis, or else None.

        A copy of a key that this process owns needs only the check after a hand-over. Other copies
        must also be fresh enough, and the option READS must allow them.
        """
        runtime.check_fork()
        checkpoint = self.near.checkpoint
        if checkpoint.hand_over is not hand_overs.latest:
            return None
        owned = self._owned_copy(key, checkpoint)
        return owned if owned or self.bypasses_copies else super().local_copy(key)

    def entry(self, key: bytes) -> CacheEntry | None:
        """Return the key's value with its version, age, staleness bound and owner.

        Return None on a cache miss. The bound is 0 if this process owns the key and has its current
        value.
        """
        entry = super().entry(key)
        if entry is None:
            return None
        if self.ownership.current_version(key, clock.monotonic()) == entry.version:
            return replace(entry, bound=0.0, owner=self.ownership.node)
        return replace(entry, owner=self.values.owner(key))

    def close(self) -> None:
        """Stop the listener, end this process's lease on the keys it owns, and close idle
        connections.

        Other processes can then take those keys without waiting for the lease to expire.
        """
        runtime.check_fork()  # a child must not end its parent's lease
        self.listener.close()  # stop it first, or it would renew the lease
        self.listener.end_lease()
        super().close()

    def _owned_copy(self, key: bytes, checkpoint: Checkpoint) -> LocalCopy | None:
        """Return the local copy if this process owns the key and the copy is the current value."""
        now = clock.monotonic()
        number = self.ownership.current_version(key, now)
        copy = self.near.copies.get(key)
        if number is None or copy is None or copy.number != number or now >= copy.expires:
            return None
        if not checkpoint.covers(copy):
            return None
        copy.hits += 1
        copy.read_at = now
        return copy


class OwnerListener(ChangeListener):
    """A listener that also renews this process's lease on its keys and releases keys on request.

    The lease is renewed only while Redis answers pings on the subscription, so a process that
    cannot receive release requests loses its keys.
    """

    def __init__(
        self,
        values: OwnedValueStore,
        near: NearCache,
        *,
        resend_after_s: float,
        lease_ms: int,
        fetch: Callable[[Sequence[bytes]], object],
        update_nodes: Callable[[Callable[[], Sequence[str]]], None],
    ) -> None:
        """Set up the listener without starting it.

        Args:
            values: the cache's store.
            near: this process's local copies.
            resend_after_s: how long to wait for Redis to answer a ping before sending another.
            lease_ms: how long this node keeps its keys without a renewal.
            fetch: loads the values of keys from Redis into local copies.
            update_nodes: is called after each renewal with a function that lists the live nodes.
        """
        self._owned_values = values
        self._ownership = values.ownership
        self._lease_ms = lease_ms
        self._fetch = fetch
        self._update_nodes = update_nodes
        self.poll_s = lease_ms / 3000
        super().__init__(values, near, resend_after_s=resend_after_s)

    def _reset_after_fork(self) -> None:
        super()._reset_after_fork()
        self._reporter.was_owned = self._ownership.owns
        self._ownership.reset_after_fork()
        self._own = f"{self._owned_values.nodes}{self._ownership.node}"
        self._renew_at = 0.0
        self._lease_mutex = runtime.reentrant_mutex()

    def drain(self) -> None:
        """Give up all keys that this process owns, and own no others for as long as it runs.

        A forked child can own keys again.
        """
        with self._lease_mutex:  # keeps a concurrent renewal from restoring the lease
            self._ownership.drain()
            hit("cache.owner.drained")
            with suppress(CoordinationError):  # the lease will expire
                self._owned_values.end_lease()

    def end_lease(self) -> None:
        """End this process's lease on its keys, so that other writers need not wait for it to
        expire.
        """
        if self._ownership.until != NEVER:
            self._ownership.until = NEVER
            with suppress(CoordinationError):
                self._owned_values.end_lease(deadline_ms=END_LEASE_MS)

    def _on_pause(self) -> None:
        self.end_lease()

    def _tick(self) -> None:
        now = clock.monotonic()
        if now < self._renew_at or now - self._ownership.used_at > IDLE_S:
            return
        if self._ownership.is_drained:
            return
        self.request_probe()
        if now - self._near.fresh_at > self._lease_ms / 1000:
            return
        if self._renew(now):
            self._renew_at = now + self.poll_s
            self._update_nodes(self._owned_values.live_nodes)

    def _renew(self, now: float) -> bool:
        """Renew this process's lease on the cache keys that it owns.

        Return False if the process was drained, so that it may no longer own keys.
        """
        with self._lease_mutex:
            if self._ownership.is_drained:
                return False
            status = self._owned_values.renew_lease(self._lease_ms)
            if status is NodeStatus.DRAINED:
                self.drain()
                return False
            if status is NodeStatus.NEW:
                self._ownership.drop_all()
            self._ownership.until = now + self._lease_ms / 1000 * LEASE_SAFETY_FACTOR
            return True

    def handle_message(self, message: bytes) -> None:
        """Handle one Pub/Sub message, such as a change notification or a change of ownership.

        An ownership message asks this process to release one key or all of its keys, or says that
        it now owns a key.
        """
        if message.startswith(RELEASE_REQUEST):
            epoch, _, key = message.removeprefix(RELEASE_REQUEST).partition(b" ")
            self._ownership.drop(key, int(epoch))
            hit("cache.owner.recalled")
            with suppress(CoordinationError):  # the other node will repeat its request
                self._owned_values.release_key(key, int(epoch))
        elif message.startswith(OWNERSHIP_GRANTED):
            key = message.removeprefix(OWNERSHIP_GRANTED)
            self._ownership.begin_call(key, is_change=False, now=clock.monotonic())
            with suppress(Exception):  # an outage or a moved class, which the next read reports
                self._fetch([key])
        elif message == DRAIN:
            # Pub/Sub ignores database numbers, so the request may be for another cache.
            with suppress(CoordinationError):  # the next renewal finds out
                if self._owned_values.is_drained():
                    self.drain()
        else:
            super().handle_message(message)


def _close_all() -> None:
    for tiers in list(_open_tiers):
        tiers.close()


_open_tiers: weakref.WeakSet[WriteMigrateTiers] = weakref.WeakSet()
atexit.register(_close_all)
