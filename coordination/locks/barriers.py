"""The `barrier()` function: callers block until a given number of them have arrived."""

from collections.abc import Mapping
from typing import Any, Never

from coordination import registry
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import LockTimeout
from coordination.kernel.names import Name
from coordination.locks.client import acquisition, async_acquisition
from coordination.locks.client.options import (
    DEFAULT,
    Seconds,
    reject_unknown_options,
    validate_count,
    validate_options,
    validate_resource,
    wait_seconds,
)
from coordination.locks.client.request_builder import build_request
from coordination.locks.core.types import (
    BARRIER_PASS_TTL_MS,
    AcquiredLease,
    Granted,
    LockInfo,
    LockMode,
    ResourceKind,
)
from coordination.locks.stores.backends import lock_store
from coordination.runtime import hand_overs

OPTIONS = ("using", "owner", "metadata")


class Barrier:
    """A reusable barrier, at which callers wait until `parties` of them have arrived."""

    def __init__(self, name: Name, *, parties: int, **options: Any) -> None:
        self.resource = validate_resource(ResourceKind.BARRIER, name)
        self.parties = validate_count(parties, what="parties")
        reject_unknown_options(ResourceKind.BARRIER, options, OPTIONS)
        self._options = validate_options(
            self.resource,
            {**options, "ttl": BARRIER_PASS_TTL_MS / 1000},
            known=(*OPTIONS, "ttl"),
            mode=LockMode.PARTY,
            limit=self.parties,
        )
        self.store = registry.route(
            ResourceKind.BARRIER, self.resource.name, using=self._options.using
        )
        self._locks = lock_store(self.store)

    @property
    def name(self) -> str:
        return self.resource.given_name

    def wait(self, wait: Seconds | None = DEFAULT) -> int:
        """Wait for the other parties and return this caller's order of arrival, starting at 0.

        Args:
            wait: Seconds to wait. Defaults to LOCKS["WAIT"]. None waits forever.

        Raises LockTimeout if fewer than `parties` callers arrived in time, InvalidArgument if the
        other waiters passed a different `parties`, and StoreUnavailable or OutcomeUnknown if the
        store fails. A party that died while waiting is not counted.
        """
        require_no_event_loop("wait", "wait_async")
        wait_s = wait_seconds(wait, default=self._options.wait_s)
        request = build_request(self.resource, self._options)
        acquired = acquisition.acquire(self._locks, request, wait_s=wait_s)
        held = self._require_granted(acquired, wait_s)
        acquisition.cancel_request(self._locks, request, deadline_ms=self._locks.deadline_ms)
        return held.index

    async def wait_async(self, wait: Seconds | None = DEFAULT) -> int:
        """Async version of `wait()`."""
        wait_s = wait_seconds(wait, default=self._options.wait_s)
        request = build_request(self.resource, self._options)
        acquired = await async_acquisition.acquire(self._locks, request, wait_s=wait_s)
        held = self._require_granted(acquired, wait_s)
        await async_acquisition.cancel(self._locks, request, deadline_ms=self._locks.deadline_ms)
        return held.index

    def info(self) -> LockInfo:
        """Return the barrier's state, which lists the callers that have reached it in order."""
        return self._locks.info(self.resource)

    def _require_granted(self, acquired: AcquiredLease | None, wait_s: float | None) -> Granted:
        if acquired is None:
            raise LockTimeout(
                f"{self.resource}: fewer than {self.parties} parties arrived within "
                f"{wait_s or 0:g} s.",
                name=self.name,
                store=self.store,
            )
        hand_overs.mark()
        return acquired.granted

    def __repr__(self) -> str:
        return f"<Barrier {self.name} for {self.parties} on {self.store}>"


def barrier(
    name: Name,
    parties: int,
    *,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    **unknown: Never,
) -> Barrier:
    """Return a distributed barrier. The store is not contacted until `wait()`.

    Args:
        name: As for `lock()`.
        parties: How many callers must arrive, from 1 to 10,000. All must pass the same number.

    The other options are those of `lock()`. Raises InvalidName, InvalidArgument or
    NotSupportedByStore.
    """
    return Barrier(name, parties=parties, using=using, owner=owner, metadata=metadata, **unknown)
