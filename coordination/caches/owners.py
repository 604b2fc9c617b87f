"""The two tiers of a cache whose keys have owners, and the thread in which these are asked."""

import atexit
import threading
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from coordination import clock, runtime
from coordination.caches.listening import IDLE_S, Listener
from coordination.caches.near import NEVER, Held, Near
from coordination.caches.options import CacheOptions
from coordination.caches.owner_options import KEYS, Elsewhere, parse_owner_options
from coordination.caches.owning import Ownership
from coordination.caches.placing import placing
from coordination.caches.stores.owned import DRAIN, OwnedValues, Standing
from coordination.caches.stores.owned_script import DRIFT
from coordination.caches.stores.redis import RedisValues
from coordination.caches.tiers import Tiers
from coordination.caches.types import Entry, Level
from coordination.connections.redis import RedisStore
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit

RECALL, GIVEN = b"r ", b"g "
"""Messages to one node: somebody asks for a key that it owns; it owns a key from now on."""
LEAVE_MS = 500
"""How long the end of a process may wait for Redis."""


class OwnersTiers(Tiers):
    """As `Tiers`; what this process owns it reads from its own memory, whatever the level."""

    OPTIONS = KEYS
    values: OwnedValues
    listener: "OwnersListener"

    def __init__(self, location: str, *, name: str, options: CacheOptions) -> None:
        """See `Tiers`."""
        self._asked_for = parse_owner_options(options)
        super().__init__(location, name=name, options=options)
        if options.near:  # an owner keeps its values in memory
            self.ownership.seek = self.listener.ask
        _all.add(self)
        self.only_newest = self._asked_for.elsewhere is not Elsewhere.SNAPSHOT
        """Whether reads of keys that others own go to Redis."""

    def values_in(self, store: RedisStore) -> RedisValues:
        """See `Tiers.values_in`."""
        self.ownership = Ownership(lines_max=self.options.entries_max)
        self.placing = placing(self._asked_for.owner, self.ownership)
        return OwnedValues(
            store,
            name=self.name,
            ownership=self.ownership,
            placing=self.placing,
            steals=self._asked_for.elsewhere is Elsewhere.STEAL,
        )

    def listener_of(self, *, patience_s: float) -> Listener:
        """See `Tiers.listener_of`."""
        return OwnersListener(
            self.values,
            self.near,
            patience_s=patience_s,
            lease_ms=self._asked_for.lease_ms,
            fetch=self.fetch,
            learn=self.placing.learn,
        )

    def find_many(self, keys: Sequence[bytes]) -> dict[bytes, Held]:
        """See `Tiers.find_many`."""
        reading = self.reading.get()
        found = {key: held for key in keys if (held := self._own(key)) is not None}
        missing = [key for key in keys if key not in found]
        if missing and (self.only_newest or (reading and reading.level is Level.LINEARIZABLE)):
            found |= self._asked(missing, {})
        elif missing:
            found |= super().find_many(missing)
        if reading is not None:
            reading.note(found.values(), of=len(keys), numbers=self.values.numbers)
        return found

    def here(self, key: bytes) -> Held | None:
        """See `Tiers.here`."""
        return self._own(key) or (None if self.only_newest else super().here(key))

    def entry(self, key: bytes) -> Entry | None:
        """See `Tiers.entry`."""
        entry = super().entry(key)
        if entry is None:
            return None
        if self.ownership.newest(key, clock.monotonic()) == entry.version:
            return replace(entry, bound=0.0, owner=self.ownership.node)
        return replace(entry, owner=self.values.owner(key))

    def close(self) -> None:
        """See `Tiers.close`. Nobody has to wait for the end of its lease."""
        runtime.check_fork()  # a child must not end its parent's lease
        self.listener.close()  # it would prolong that
        self.listener.end_lease()
        super().close()

    def _own(self, key: bytes) -> Held | None:
        """The value in Redis, where this process owns it and has it."""
        runtime.check_fork()
        now = clock.monotonic()
        number = self.ownership.newest(key, now)
        held = self.near.held.get(key)
        if number is None or held is None or held.number != number or now >= held.expires:
            return None
        held.hits += 1
        held.read_at = now
        return held


class OwnersListener(Listener):
    """Also keeps the lease of this node, and lets go of what others ask for.

    Whoever does not hear owns nothing: the lease is prolonged only while echoes come back.
    """

    def __init__(
        self,
        values: OwnedValues,
        near: Near,
        *,
        patience_s: float,
        lease_ms: int,
        fetch: Callable[[Sequence[bytes]], object],
        learn: Callable[[Callable[[], Sequence[str]]], None],
    ) -> None:
        """Nothing is started.

        Args:
            values: those that this process may own.
            near: its copies.
            patience_s: see `Listener`.
            lease_ms: how long it may be silent and own keys all the same.
            fetch: brings the values of keys into this process.
            learn: is told now and then how to find out which nodes there are.
        """
        self._owned = values
        self._ownership = values.ownership
        self._lease_ms = lease_ms
        self._fetch = fetch
        self._learn = learn
        self.look_s = lease_ms / 3000
        super().__init__(values, near, patience_s=patience_s)

    def _start_afresh(self) -> None:
        super()._start_afresh()
        self._reporter.was_newest = self._ownership.owned
        self._ownership.begin_again()
        self._own = f"{self._owned.nodes}{self._ownership.node}"
        self._renew_at = 0.0
        self._leasing = threading.RLock()

    def drain(self) -> None:
        """Own nothing from now on, until this process ends; a child of it begins afresh."""
        with self._leasing:  # else a renewal under way would make it a node again
            self._ownership.drain()
            hit("cache.owner.drained")
            with suppress(CoordinationError):  # the lease ends by itself
                self._owned.leave()

    def end_lease(self) -> None:
        """Stop being a node, so that other writers need not wait for the lease to expire."""
        if self._ownership.until != NEVER:
            self._ownership.until = NEVER
            with suppress(CoordinationError):
                self._owned.leave(deadline_ms=LEAVE_MS)

    def _on_pause(self) -> None:
        self.end_lease()

    def _tick(self) -> None:
        now = clock.monotonic()
        if now < self._renew_at or now - self._ownership.used_at > IDLE_S:
            return
        if self._ownership.is_drained:
            return
        self.ask()
        if now - self._near.fresh_at > self._lease_ms / 1000:
            return
        if self._renew(now):
            self._renew_at = now + self.look_s
            self._learn(self._owned.nodes_there)

    def _renew(self, now: float) -> bool:
        """Be a node for another lease; False if it is to be none any more."""
        with self._leasing:
            if self._ownership.is_drained:
                return False
            standing = self._owned.join(self._lease_ms)
            if standing is Standing.DRAINED:
                self.drain()
                return False
            if standing is Standing.NEW:
                self._ownership.forget_all()
            self._ownership.until = now + self._lease_ms / 1000 * DRIFT
            return True

    def hear(self, message: bytes) -> None:
        """See `Listener.hear`."""
        if message.startswith(RECALL):
            epoch, _, key = message.removeprefix(RECALL).partition(b" ")
            self._ownership.forget(key, int(epoch))
            hit("cache.owner.recalled")
            with suppress(CoordinationError):  # it will be asked again
                self._owned.let_go(key, int(epoch))
        elif message.startswith(GIVEN):
            key = message.removeprefix(GIVEN)
            self._ownership.begin(key, is_change=False, now=clock.monotonic())
            with suppress(CoordinationError):  # the next read brings it
                self._fetch([key])
        elif message == DRAIN:
            # Pub/Sub ignores database numbers, so the request may be for another cache.
            with suppress(CoordinationError):  # the next renewal finds out
                if self._owned.is_drained():
                    self.drain()
        else:
            super().hear(message)


def _leave() -> None:
    for tiers in list(_all):
        tiers.close()


_all: "weakref.WeakSet[OwnersTiers]" = weakref.WeakSet()
atexit.register(_leave)
