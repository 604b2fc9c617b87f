"""The base class that locks, semaphores and elections share."""

from collections.abc import Callable
from functools import partial
from types import TracebackType
from typing import Never, NoReturn

from coordination import registry
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import CoordinationError, InvalidArgument, LockTimeout, NotOwner
from coordination.locks.client import acquisition, async_acquisition
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.lock_guard import BlockGuards
from coordination.locks.client.options import (
    DEFAULT,
    LockOptions,
    Seconds,
    reject_unknown_options,
    wait_seconds,
)
from coordination.locks.client.release import (
    arelease_grants,
    reenter,
    release_after_commit,
    release_unused,
    upgradable,
)
from coordination.locks.client.request_builder import build_request
from coordination.locks.client.upgrade import upgrade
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
from coordination.runtime.waits import clean_up_if_interrupted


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
        self._guards = BlockGuards(is_enabled=options.guard_commits)
        self._acquiring: dict[str, LockRequest] = {}
        """The requests in progress, by id. Unlike a mutex, a signal handler cannot leak one."""

    @property
    def name(self) -> str:
        return self.resource.name

    def acquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait` seconds.

        `wait` replaces the value that this object was created with.

        Raises InvalidArgument if this object already holds the lock, and StoreUnavailable or
        OutcomeUnknown if the store fails. A lock that was granted despite the error is released in
        the background. If the store goes down during the wait, the call keeps retrying for up to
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
        is_block: bool = False,
    ) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait_s`.

        Inside `atomic()`, a `with` block keeps its lock until the commit. Such a grant from an
        earlier block in this thread is reused or upgraded, instead of being waited for.
        """
        require_no_event_loop("acquire", "aacquire")
        requested_at = clock.monotonic()
        request = build_request(self.resource, self._options)
        # A signal handler can raise in any call, so none may come between a grant and the `return`.
        self._acquiring[request.id] = request
        try:
            self._check_unused()
            # `acquire(wait=0)` only asks whether the lock is free.
            may_reuse = is_block or (self.resource.kind is ResourceKind.LOCK and wait_s != 0)
            if may_reuse:
                reused = reenter(self._locks, self.resource, self._options, is_block=is_block)
                if reused is not None:
                    self.grant = reused
                    return reused
            shared = upgradable(self._locks, request) if is_block else None
            if shared is not None:
                acquired = upgrade(self._locks, request, shared.grant, wait_s=wait_s)
            else:
                acquired = acquisition.acquire(
                    self._locks,
                    request,
                    wait_s=wait_s,
                    is_cancelled=is_cancelled,
                    auto_renew=self._options.renew,
                )
            try:
                grant = self._hold(request, acquired, requested_at=requested_at)
                if shared is not None and grant is not None:
                    shared.replace_grant(grant)
                return grant  # noqa: TRY300
            except BaseException as error:
                if self.grant is None or self.grant.request is not request:
                    acquisition.cancel_request(self._locks, request, error)
                else:
                    release_unused([self.grant])
                self.grant = None
                raise
        finally:
            del self._acquiring[request.id]

    async def aacquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> Grant | None:
        """Async version of `acquire()`."""
        if unknown:
            reject_unknown_options("acquire", unknown, ("wait",))
        wait_s = wait_seconds(wait, default=self._options.wait_s)
        requested_at = clock.monotonic()
        request = build_request(self.resource, self._options)
        self._acquiring[request.id] = request
        try:
            self._check_unused()
            acquired = await async_acquisition.acquire(self._locks, request, wait_s=wait_s)
            try:
                return self._hold(request, acquired, requested_at=requested_at)
            except BaseException as error:
                self.grant = None
                await async_acquisition.abandon(self._locks, request, error)
                raise
        finally:
            del self._acquiring[request.id]

    def renew(self) -> None:
        """Call `Grant.renew()`. Raises NotOwner if no grant is held."""
        self._require_grant().renew()

    async def arenew(self) -> None:
        """Async version of `renew()`."""
        await self._require_grant().arenew()

    def release(self) -> None:
        """Call `Grant.release()`. Raises NotOwner if no grant is held."""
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
        if (grant := self._acquire(self._options.wait_s, is_block=True)) is None:
            raise self._timeout_error()
        try:
            self._guards.enter([grant])
        except BaseException:  # from a signal handler
            self._release_block(has_failed=True)
            raise
        return grant

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._guards.exit(has_failed=kind is not None)
        except BaseException:
            self._release_block(has_failed=True)
            raise
        self._release_block(has_failed=kind is not None)

    def _release_block(self, *, has_failed: bool) -> None:
        grant, self.grant = self.grant, None
        if grant is None:
            return  # already released inside the block
        try:
            release_after_commit(grant)
        except CoordinationError:
            # An exception from the block is more informative than the loss of the lock.
            if not has_failed:
                raise
        except BaseException as interruption:
            clean_up_if_interrupted(interruption, partial(release_after_commit, grant))
            raise

    async def __aenter__(self) -> Grant:
        if (grant := await self.aacquire()) is None:
            raise self._timeout_error()
        self._guards.enter([grant])
        return grant

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._guards.exit_at_once()
        await self._arelease_block(has_failed=kind is not None)

    async def _arelease_block(self, *, has_failed: bool) -> None:
        grant, self.grant = self.grant, None
        if grant is None:
            return
        try:
            await arelease_grants([grant])
        except CoordinationError:
            if not has_failed:
                raise

    def _check_unused(self) -> None:
        """Raise InvalidArgument if this object is already acquiring or holding the lock."""
        if len(self._acquiring) > 1:
            raise self._reentry_error("being acquired")
        if (held := self.grant) is not None and held.lost is None and not held.released:
            raise self._reentry_error("held")

    def _hold(
        self, request: LockRequest, acquired: AcquiredLease | None, *, requested_at: float
    ) -> Grant | None:
        """Make the acquired lease this object's grant, and start renewing it."""
        if acquired is None:
            self.grant = None
            return None
        self.grant = grant = Grant(
            request,
            acquired,
            store=self._locks,
            waited=clock.monotonic() - requested_at,
            max_hold_ms=self._options.max_hold_ms,
            renewals=lease_renewer if self._options.renew else None,
        )
        if self._options.renew:
            lease_renewer.start_renewing(grant)
        return grant

    def _timeout_error(self) -> LockTimeout:
        return LockTimeout(
            f"{self.resource} was still busy after {self._options.wait_s or 0:g} s.",
            name=self.name,
            store=self.store,
        )

    def _clear_grant(self, grant: Grant) -> None:
        if self.grant is grant:
            self.grant = None

    def _reentry_error(self, state: str) -> InvalidArgument:
        return InvalidArgument(
            f"{self.resource} is already {state} by this object. Each thread needs its own lock "
            "object, and locks are not reentrant unless you pass reentrant=True.",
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
