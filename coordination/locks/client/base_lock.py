"""The base class that locks, semaphores and elections share."""

import asyncio
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Never, NoReturn

from coordination import registry
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import CoordinationError, InvalidArgument, LockTimeout, NotOwner
from coordination.locks.client import acquisition, async_acquisition
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import (
    DEFAULT,
    LockOptions,
    Seconds,
    reject_unknown_options,
    wait_seconds,
)
from coordination.locks.client.release import arelease_grant, reenter, release_after_commit
from coordination.locks.client.request_builder import build_request
from coordination.locks.client.waiter import never_cancelled
from coordination.locks.core.types import (
    AcquiredLease,
    LockInfo,
    LockRequest,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.backends import lock_store
from coordination.runtime import clock


class BaseLock:
    """Base class of Lock, Semaphore and Election. An instance holds at most one grant."""

    do_not_call_in_templates = True

    def __init__(self, resource: Resource, options: LockOptions) -> None:
        self.resource = resource
        self.store = registry.route(resource.kind, resource.name, using=options.using)
        self.grant: Grant | None = None
        """The current grant, or None."""
        self._options = options
        self._locks = lock_store(self.store)
        self._acquiring = threading.Lock()

    @property
    def name(self) -> str:
        return self.resource.name

    def acquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait` seconds.

        `wait=None` waits forever and `wait=0` does not wait. The default is the `wait` that this
        object was created with.

        Raises InvalidArgument if this object already holds the lock, and StoreUnavailable or
        OutcomeUnknown if the store fails. A lock that was granted despite the error is freed when
        its lease expires. If the store goes down during the wait, the call keeps retrying for up to
        30 seconds.
        """
        if unknown:
            reject_unknown_options("acquire", unknown, ("wait",))
        return self._acquire(wait_seconds(wait, default=self._options.wait_s))

    def _acquire(
        self,
        wait_s: float | None,
        *,
        is_cancelled: Callable[[], bool] = never_cancelled,
        reentrant: bool = False,
    ) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait_s`.

        Inside `atomic()`, a `with` block keeps its lock until the commit. With `reentrant`, reuse
        such a grant from an earlier block in this thread instead of waiting for it.
        """
        require_no_event_loop("acquire", "aacquire")
        self._start_acquire()
        try:
            if reentrant:
                reused = reenter(self._locks, self.resource, self._options)
                if reused is not None:
                    self.grant = reused
                    return reused
            requested_at = clock.monotonic()
            request = build_request(self.resource, self._options)
            acquired = acquisition.acquire(
                self._locks,
                request,
                wait_s=wait_s,
                is_cancelled=is_cancelled,
                auto_renew=self._options.renew,
            )
            self.grant = self._make_grant(request, acquired, requested_at=requested_at)
            return self.grant
        finally:
            self._acquiring.release()

    async def aacquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> Grant | None:
        """Async version of `acquire()`."""
        if unknown:
            reject_unknown_options("acquire", unknown, ("wait",))
        wait_s = wait_seconds(wait, default=self._options.wait_s)
        self._start_acquire()
        try:
            requested_at = clock.monotonic()
            request = build_request(self.resource, self._options)
            acquired = await async_acquisition.acquire(self._locks, request, wait_s=wait_s)
            self.grant = self._make_grant(request, acquired, requested_at=requested_at)
            return self.grant
        finally:
            self._acquiring.release()

    def renew(self) -> None:
        """Restart the lease. Raises NotOwner if no grant is held, or the errors of
        `Grant.renew()`.
        """
        self._require_grant().renew()

    async def arenew(self) -> None:
        """Async version of `renew()`."""
        await self._require_grant().arenew()

    def release(self) -> None:
        """Release the lock. Raises NotOwner if no grant is held, or the errors of
        `Grant.release()`.
        """
        grant = self._require_grant()
        grant.release()
        self._clear_grant(grant)

    async def arelease(self) -> None:
        """Async version of `release()`."""
        grant = self._require_grant()
        await grant.arelease()
        self._clear_grant(grant)

    def ensure_held(self) -> None:
        """Raise LockLost unless the lock is still held. This does not contact the store."""
        self._require_grant().ensure_held()

    def info(self) -> LockInfo:
        """Return the current holders, and the waiters in queue order."""
        return self._locks.info(self.resource)

    def __call__(self, function: Never, /) -> NoReturn:
        """Raise InvalidArgument, because a lock object cannot be used as a decorator.

        The object holds only one grant, which all calls of the decorated function would share.
        """
        fix = f"Put `with {self.resource.kind}(...):` inside the function."
        if self.resource.kind is ResourceKind.LOCK:
            fix = f"Use @locked({self.name!r}), which takes the same options."
        raise InvalidArgument(f"{self.resource} is not a decorator. {fix}", name=self.name)

    def __enter__(self) -> Grant:
        return self._require_granted(self._acquire(self._options.wait_s, reentrant=True))

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        grant, self.grant = self.grant, None
        if grant is None:
            return  # already released inside the block
        try:
            release_after_commit(grant)
        except CoordinationError:
            # An exception from the block is more informative than the loss of the lock.
            if kind is None:
                raise

    async def __aenter__(self) -> Grant:
        return self._require_granted(await self.aacquire())

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        grant, self.grant = self.grant, None
        if grant is None:
            return
        try:
            # Shielded, so that the lock is released even if the task is cancelled here.
            await asyncio.shield(arelease_grant(grant))
        except CoordinationError:
            if kind is None:
                raise

    def _start_acquire(self) -> None:
        """Raise InvalidArgument if this object is already acquiring or holding the lock."""
        if not self._acquiring.acquire(blocking=False):
            raise self._reentry_error("being acquired")
        if (held := self.grant) is not None and held.lost is None and not held.released:
            self._acquiring.release()
            raise self._reentry_error("held")

    def _make_grant(
        self, request: LockRequest, acquired: AcquiredLease | None, *, requested_at: float
    ) -> Grant | None:
        if acquired is None:
            return None
        grant = Grant(
            request,
            acquired,
            store=self._locks,
            waited=clock.monotonic() - requested_at,
            max_hold_ms=self._options.max_hold_ms,
            renewals=lease_renewer if self._options.renew else None,
        )
        if self._options.renew:
            try:
                lease_renewer.start_renewing(grant)
            except BaseException:  # the renewal thread could not be started
                acquisition.cancel_request(self._locks, request)
                raise
        return grant

    def _require_granted(self, grant: Grant | None) -> Grant:
        if grant is None:
            waited_s = self._options.wait_s or 0
            raise LockTimeout(
                f"{self.resource} was still busy after {waited_s:g} s.",
                name=self.name,
                store=self.store,
            )
        return grant

    def _clear_grant(self, grant: Grant) -> None:
        if self.grant is grant:
            self.grant = None

    def _reentry_error(self, state: str) -> InvalidArgument:
        return InvalidArgument(
            f"{self.resource} is already {state} by this object. Locks are not reentrant, and each "
            "thread needs its own lock object.",
            name=self.name,
        )

    def _require_grant(self) -> Grant:
        if self.grant is None:
            raise NotOwner(
                f"{self.resource} is not held by this object. Acquire it with this object first.",
                name=self.name,
            )
        return self.grant

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} on {self.store}>"
