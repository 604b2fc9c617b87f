"""Runs a write-migrate cache's Lua scripts with a check of which process owns the key.

If another process owns the key, the script is retried until that process releases the key or the
deadline passes.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from typing import Any

from coordination import runtime
from coordination.caches.stores.redis.store import LUA, BatchedScript
from coordination.caches.stores.redis.write_migrate.ownership import NodeOwnership, OwnedKey
from coordination.connections.redis.store import Argument, RedisStore, Script
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.failpoints import hit
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms

PAUSE_MS, PAUSE_MS_MAX = 1, 20
"""The first and the longest retry delay while waiting for a key's owner to release the key."""
OWNERSHIP_TTL_MS = 600_000
"""A key loses its owner after this long without a write or a read that reaches Redis."""
LEASE_SAFETY_FACTOR = 0.99
"""The fraction of its ownership lease during which a process treats its keys as its own.

The process stops slightly early because its clock may run slower than Redis's.
"""
NO_OWNER = "-"
REQUEST, PASSIVE, FORCE = "request", "passive", "force"

ScriptCall = tuple[Sequence[Argument], Sequence[Argument]]
NextOwner = Callable[[bytes], str | None]
"""A function that returns the name of the process (node) that should own an unowned key.

It returns None to leave the key unowned.
"""


class ReleaseBackoff:
    """The backoff between retries, up to a deadline, while another process owns a cache key."""

    def __init__(self, deadline_ms: int) -> None:
        self._deadline = clock.monotonic() + deadline_ms / 1000
        self._pauses = 0

    def pause(self) -> bool:
        """Sleep before the next attempt. Return False if the deadline has passed."""
        self._pauses += 1
        wait_ms = pause_ms(self._pauses, base_ms=PAUSE_MS, cap_ms=PAUSE_MS_MAX)
        time.sleep(wait_ms / 1000)
        return clock.monotonic() < self._deadline


class OwnerCheckedScript(BatchedScript):
    """A cache operation's Lua script that runs only if no other process owns the cache key.

    The script is wrapped in check_owner.lua, which makes that check.
    """

    def __init__(
        self,
        store: RedisStore,
        operation: str,
        prefix: str,
        ownership: NodeOwnership,
        *,
        next_owner: NextOwner,
        mode: str = REQUEST,
        number_at: int = 0,
    ) -> None:
        """Set up the script without contacting Redis.

        Args:
            store: the cache's Redis.
            operation: the name of the wrapped script.
            prefix: the prefix of the cache's Redis keys.
            ownership: tracks the keys that this process owns.
            next_owner: chooses the owner of a key that had none before the call.
            mode: what to do if another process owns the key. REQUEST asks that process to release
                the key. PASSIVE only reads, and leaves the owner alone. FORCE is like REQUEST, but
                also assigns a key that is being kept unowned because processes competed for it.
            number_at: the index of the version number among the fields of a reply.
        """
        super().__init__(
            store,
            LUA.source("write_migrate/check_owner", change=LUA.source(operation)),
        )
        self._ownership = ownership
        self._next_owner = next_owner
        self._mode = mode
        self._number_at = number_at
        self._is_change = operation != "fetch"
        self._value_prefix_length = len(f"{prefix}value:")
        self._owners = f"{prefix}owner:".encode()
        self._nodes = f"{prefix}node:"

    def many(self, calls: Sequence[ScriptCall], *, deadline_ms: int | None = None) -> list[Any]:
        """Run the script for several keys, retrying each call until the key's owner releases the
        key.

        If the owner does not release a key by the deadline, that call's reply is a StoreUnavailable
        error. See also `Script.many`.
        """
        replies: dict[int, Any] = {}
        pending = dict(enumerate(calls))
        backoff: ReleaseBackoff | None = None
        while True:
            try:
                results = self._send(pending.values(), deadline_ms)
            except CoordinationError as error:
                if not replies:
                    raise
                return [replies.get(index, error) for index in range(len(calls))]
            owner = b""
            for index, (state, reply) in zip(list(pending), results, strict=True):
                if state == b"busy":
                    owner = reply
                elif state != b"lost":
                    replies[index] = reply
                    del pending[index]
            if not pending:
                return [replies[index] for index in range(len(calls))]
            backoff = backoff or ReleaseBackoff(deadline_ms or self._store.deadline_ms)
            if owner and not backoff.pause():
                not_released = not_released_error(owner, store=self._store, deadline_ms=deadline_ms)
                return [replies.get(index, not_released) for index in range(len(calls))]

    def _send(
        self, calls: Iterable[ScriptCall], deadline_ms: int | None
    ) -> list[tuple[bytes, Any]]:
        """Send the script calls without retrying. Return `(state, reply)` for each call.

        `state` says who owns the key: for example "owned" for this process, or "busy" for another.
        check_owner.lua lists all states.
        """
        runtime.check_fork()
        ownership, node, is_change = self._ownership, self._ownership.node, self._is_change
        sent_at = clock.monotonic()
        is_node = sent_at < ownership.until
        if not is_node and not ownership.is_drained:
            ownership.start_listener()
        key_states: list[tuple[bytes, OwnedKey]] = []
        wrapped_calls: list[ScriptCall] = []
        for call in calls:
            key = self._key(call)
            key_state = ownership.begin_call(key, is_change=is_change, now=sent_at)
            key_states.append((key, key_state))
            next_owner = (
                "" if key_state.is_owned else (is_node and self._next_owner(key)) or NO_OWNER
            )
            wrapped_calls.append(
                self._wrap(call, key, (node, key_state.epoch, next_owner, self._mode))
            )
        hit("cache.owner.asks")
        results: list[Any] = []
        try:
            results = super().many(wrapped_calls, deadline_ms=deadline_ms)
        finally:
            for (key, key_state), result in zip_longest(key_states, results):
                self._record_result(
                    key, key_state, result, sent_at + OWNERSHIP_TTL_MS / 1000 * LEASE_SAFETY_FACTOR
                )
        return [
            (b"", result) if isinstance(result, CoordinationError) else tuple(result)
            for result in results
        ]

    def once(self, call: ScriptCall, *, node: str, epoch: int, next_owner: str, mode: str) -> Any:
        """Send one script call on behalf of process `node`, without retrying.

        Return the key's ownership state, such as "owned" or "busy" (see check_owner.lua), and the
        reply.
        """
        keys, arguments = self._wrap(call, self._key(call), (node, epoch, next_owner, mode))
        return Script.__call__(self, keys, arguments)

    def _key(self, call: ScriptCall) -> bytes:
        name = call[0][0]
        assert isinstance(name, bytes)
        return name[self._value_prefix_length :]

    def _wrap(
        self, call: ScriptCall, key: bytes, owner_arguments: tuple[Argument, ...]
    ) -> ScriptCall:
        keys, arguments = call
        return (*keys, self._owners + key), (
            *arguments,
            *owner_arguments,
            OWNERSHIP_TTL_MS,
            self._store.wire_prefix + self._nodes,
            key,
        )

    def _record_result(self, key: bytes, key_state: OwnedKey, result: Any, until: float) -> None:
        if not isinstance(result, list) or result[0] == b"lost":
            # The call may still reach Redis later. Forget this period of ownership (epoch), so that
            # the next call starts a newer one and Redis rejects the delayed call.
            self._ownership.drop(key, key_state.epoch)
            return
        state, reply = result
        self._ownership.end_call(
            key,
            key_state,
            is_change=self._is_change,
            number=None if state == b"busy" else self._number(reply),
            until=until if state == b"owned" else None,
        )

    def _number(self, reply: Any) -> int | None:
        """Return the cache entry's version number from a script's reply, or None if it has none."""
        head = reply[0] if isinstance(reply, list) else reply
        return int(head[:64].split(None, 2)[self._number_at]) if head else None


def not_released_error(
    owner: bytes, *, store: RedisStore, deadline_ms: int | None
) -> StoreUnavailable:
    """Return the error for a key whose owner did not release it in time."""
    return StoreUnavailable(
        f"Store {store.alias!r}: another process, node {owner.decode()!r}, owns the cache key "
        f"and did not release it within {deadline_ms or store.deadline_ms} ms.",
        store=store.alias,
    )
