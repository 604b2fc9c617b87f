"""Tracks which cache keys this process owns, and which of their local copies are current. No I/O.

No other process can change a key that this process owns, so the version that this process last
wrote or read is current. That stays true until the process releases the key, or its ownership lease
expires according to its own monotonic clock.

The exception is while one of this process's own writes is in flight. Redis may already have the new
value then, so reads go to Redis.
"""

import itertools
import uuid
from collections.abc import Callable, Sequence
from typing import Protocol

from coordination import runtime
from coordination.caches.core.types import NEVER
from coordination.runtime.process_identity import identity


class OwnedKey:
    """The state of one key that this process owns or is requesting."""

    __slots__ = ("current_version", "epoch", "is_owned", "number", "until", "writes_in_flight")

    def __init__(self, epoch: int) -> None:
        """Start tracking a key that this process does not own yet.

        `epoch` numbers this attempt to own the key. Each later attempt has a higher number, so that
        Redis can reject a delayed call from an earlier one.
        """
        self.epoch = epoch
        self.is_owned = False
        self.until = NEVER
        """The earliest time at which this key's ownership can expire, in monotonic seconds."""
        self.writes_in_flight = 0
        """The number of writes in flight."""
        self.number = 0
        """The highest version of the key's value that Redis has returned to a write or a read."""
        self.current_version: int | None = None
        """The version of the key's value in Redis, or None if it is not known for certain."""


class NodeOwnership:
    """The keys that one process owns in one cache. The process is a *node* with a unique name."""

    def __init__(self, *, max_keys: int) -> None:
        """Start without keys, and track at most `max_keys`."""
        self.tracked_keys: dict[bytes, OwnedKey] = {}
        self.start_listener: Callable[[], None] = lambda: None
        """A function that starts the cache's listener thread.

        That thread acquires and renews the lease without which this process cannot own keys.
        """
        self._max_keys = max_keys
        self.reset_after_fork()

    def reset_after_fork(self) -> None:
        """Give this process a new unique node name, and forget all owned keys.

        A forked child must not act as the owner of its parent's keys.
        """
        self._mutex = runtime.mutex()
        self._epochs = itertools.count(1)
        self.node = f"{identity()}:{uuid.uuid4().hex[:12]}"
        self.until = NEVER
        """When the node's lease on all its keys expires, in monotonic seconds."""
        self.used_at = NEVER
        """When this process last used any key of the cache, in monotonic seconds."""
        self.is_drained = False
        """Whether `drain()` was called, after which this process owns no cache keys."""
        self.tracked_keys.clear()

    def begin_call(self, key: bytes, *, is_change: bool, now: float) -> OwnedKey:
        """Record that a Redis call for a key is about to be sent, and return the key's ownership
        state.

        While a write (`is_change`) is in flight, the key's current version is unknown, so reads go
        to Redis. The caller must therefore call `end_call` or `drop` after every write.
        """
        self.used_at = now
        with self._mutex:
            state = self.tracked_keys.get(key)
            if state is None or (state.is_owned and now >= min(state.until, self.until)):
                # Another node may have owned the key since. A new epoch makes Redis reject delayed
                # calls.
                state = self.tracked_keys[key] = OwnedKey(next(self._epochs))
                if len(self.tracked_keys) > self._max_keys:
                    del self.tracked_keys[next(iter(self.tracked_keys))]
            if is_change:
                state.writes_in_flight += 1
                state.current_version = None
            return state

    def end_call(
        self,
        key: bytes,
        state: OwnedKey,
        *,
        is_change: bool,
        number: int | None,
        until: float | None,
    ) -> None:
        """Record the reply to a Redis call for a key.

        `number` is the value's version. `until` is when this process's ownership expires, or None
        if the reply did not confirm ownership.
        """
        with self._mutex:
            state.writes_in_flight -= is_change
            state.number = max(state.number, number or 0)
            if until is not None:
                state.is_owned = True
                state.until = max(state.until, until)
            if state.writes_in_flight:
                return
            if state.is_owned:
                state.current_version = state.number
            elif self.tracked_keys.get(key) is state:
                del self.tracked_keys[key]

    def drop(self, key: bytes, epoch: int) -> None:
        """Stop treating a key as owned by this process, if the key's current epoch is `epoch`.

        Each attempt to own a key has a new epoch, so a late message about an earlier attempt has no
        effect.
        """
        with self._mutex:
            state = self.tracked_keys.get(key)
            if state is not None and state.epoch == epoch:
                del self.tracked_keys[key]

    def drop_all(self) -> None:
        """Give up this process's ownership of all keys of the cache."""
        with self._mutex:
            self.tracked_keys.clear()

    def drain(self) -> None:
        """Give up all keys, and own no others for as long as this process runs.

        This applies even if a Redis call that is still in flight is granted ownership of a key.
        """
        self.is_drained = True
        self.until = NEVER
        self.drop_all()

    def owns(self, key: bytes, at: float) -> bool:
        """Return whether this process owns the key at monotonic time `at`.

        Unlike `current_version`, this does not count as a use of the cache (`used_at`), so it does
        not cause an idle process to keep renewing its ownership lease.
        """
        state = self.tracked_keys.get(key)
        return state is not None and state.is_owned and at < min(state.until, self.until)

    def current_version(self, key: bytes, now: float) -> int | None:
        """Return the key's current version if this process knows it for certain, else None."""
        state = self.tracked_keys.get(key)
        if state is None or now >= self.until or now >= state.until:
            return None
        self.used_at = now
        return state.current_version


class PlacementPolicy(Protocol):
    """The interface of the OWNER policies, which choose the process (node) that gets an unowned
    key.
    """

    def after_write(self, key: bytes) -> str | None:
        """Return the process (node) that should own an unowned key after this process writes it.

        Return None to leave the key unowned.
        """

    def after_read(self, key: bytes) -> str | None:
        """Return the process (node) that should own an unowned key after this process reads it.

        Return None to leave the key unowned.
        """

    def update_nodes(self, nodes: Callable[[], Sequence[str]]) -> None:
        """Update the policy's list of the live processes (nodes) that can own keys, if it has one.

        `nodes` returns their names. This is called each time this process renews its ownership
        lease.
        """
