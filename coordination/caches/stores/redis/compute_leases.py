"""The leases of `get_or_set`, which let only one of the callers that miss a key compute it.

A lease ends when the value is written or deleted. A result that is still being computed may then be
outdated, so it is not stored.

Source: R. Nishtala et al., "Scaling Memcache at Facebook", 2013, §3.2.1.
"""

from enum import StrEnum
from typing import NamedTuple

from coordination.caches.stores.redis.store import LUA, RedisValueStore
from coordination.runtime import clock

COMPUTE_MAX_MS = 600_000
"""The longest time that a `get_or_set` computation may take for its result to be cached."""


class LeaseStatus(StrEnum):
    """Redis's answer to a `get_or_set` caller that asks for the lease to compute a missing value.

    The values are replies of acquire_lease.lua.
    """

    ACQUIRED = "acquired"
    HELD_BY_OTHER = "held"
    """Another caller has the lease and is computing the value, so this caller must wait."""
    BYPASS = "bypass"
    """The caller must compute the value without caching it.

    Either a `delete_on_commit` transaction is about to change the rows that the value is computed
    from, or Redis is out of memory.
    """
    VALUE_EXISTS = "exists"
    """The key has a value now, so the caller must read it again instead of computing it."""


class ComputeLease(NamedTuple):
    """Redis's reply when a `get_or_set` caller requests the exclusive right to compute a value."""

    status: LeaseStatus
    token: str = ""
    remaining_ms: int = 0
    """How many more milliseconds to wait for the other caller that is computing the value."""


class ComputeLeaseStore:
    """The leases that let only one `get_or_set` caller compute a missing value.

    Every method can raise StoreUnavailable or OutcomeUnknown.
    """

    def __init__(self, values: RedisValueStore) -> None:
        self._values = values
        self._acquire = values.store.script(LUA.source("acquire_lease"))
        self._release = values.store.script(LUA.source("release_lease"))
        self._unchanged_for = values.store.script(LUA.source("unchanged_for"))

    def acquire(
        self, key: bytes, *, token: str, lease_ms: int, previous: int | None
    ) -> ComputeLease:
        """Request the lease that makes this caller the only one to compute the key's value.

        `previous` is the version to replace, or None if the key has no value. Other callers wait up
        to `lease_ms` for the result. `token`, in hex digits, can release the lease even if the
        reply is lost.
        """
        keys = self._values.keys_of(key)
        number = "" if previous is None else previous
        status, *details = self._acquire(keys, (token, lease_ms, COMPUTE_MAX_MS, number))
        match LeaseStatus(status.decode()):
            case LeaseStatus.ACQUIRED:
                return ComputeLease(LeaseStatus.ACQUIRED, token=details[0].decode())
            case LeaseStatus.HELD_BY_OTHER:
                return ComputeLease(LeaseStatus.HELD_BY_OTHER, remaining_ms=details[0])
            case other:
                return ComputeLease(other)

    def may_have_changed(self, key: bytes, *, since: float) -> bool:
        """Return whether the key may have been changed or deleted since a monotonic time.

        Only durations are compared, so the clocks of this host and of Redis need not agree.
        """
        unchanged_us: int = self._unchanged_for(self._values.keys_of(key), (key,))
        return clock.monotonic() - unchanged_us / 1_000_000 >= since

    def release(self, key: bytes, token: str) -> None:
        """Give up the lease to compute a key's value without storing a result.

        Another `get_or_set` caller can then acquire the lease and compute the value.
        """
        self._release(self._values.keys_of(key)[3:4], (token,))
