"""The base class that locks, semaphores and elections share."""

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from inspect import markcoroutinefunction
from typing import Any, Never, NoReturn, Self

from coordination import registry
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import CoordinationError, InvalidArgument, LockTimeout, NotOwner
from coordination.locks.client import acquisition, async_acquisition, explicit_calls, reuse
from coordination.locks.client.acquisition import GrantMissed, wait_after
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import (
    DEFAULT,
    LockOptions,
    Seconds,
    reject_unknown_options,
    wait_seconds,
)
from coordination.locks.client.request_builder import build_request
from coordination.locks.client.reuse import reenter, release_unused, upgradable
from coordination.locks.client.scopes import arelease_after_commit, release_after_commit
from coordination.locks.client.statements import WithStatements
from coordination.locks.client.turns import Turns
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
from coordination.runtime.waits import TimedWait, clean_up_if_interrupted


class BaseLock(WithStatements[Grant]):
    """Base class of Lock, Semaphore and Election. A caller has at most one grant of an instance."""

    do_not_call_in_templates = True

    def __init__(self, resource: Resource, options: LockOptions) -> None:
        super().__init__(guard_commits=options.guard_commits)
        self.resource = resource
        self.store = registry.route(resource.kind, resource.name, using=options.using)
        self._grant: Grant | None = None
        self._options = options
        self._locks = lock_store(self.store)
        self._acquiring: dict[str, LockRequest] = {}
        """The requests in progress, by id. Unlike a mutex, a signal handler cannot leak one."""

    @property
    def name(self) -> str:
        return self.resource.given_name

    @property
    def grant(self) -> Grant | None:
        """The current grant, or None."""
        return self._of_caller()._grant

    @grant.setter
    def grant(self, grant: Grant | None) -> None:
        self._of_caller()._grant = grant

    def acquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait` seconds.

        `wait` replaces the value that this object was created with. The grant guards the caller's
        writes as a `with` statement does, until its release or the end of the request or task.

        Raises InvalidArgument if this object already holds the lock, and StoreUnavailable or
        OutcomeUnknown if the store fails. A lock that was granted despite the error is released in
        the background. If the store does not respond, the call keeps trying until `wait` is over.
        """
        if unknown:
            reject_unknown_options("acquire", unknown, ("wait",))
        grant = self._for_acquire()._acquire(wait_seconds(wait, default=self._options.wait_s))
        try:
            if grant is not None:
                explicit_calls.guard_acquired([grant], is_enforced=self._guard_commits)
        except BaseException as error:
            if grant is not None:
                clean_up_if_interrupted(error, grant.release)
            raise
        return grant

    def _acquire(
        self,
        wait_s: float | None,
        *,
        is_cancelled: Callable[[], bool] = never_cancelled,
        is_with_statement: bool = False,
    ) -> Grant | None:
        """Acquire the lock and return the grant, or None if it is still busy after `wait_s`.

        A transaction keeps its locks until the commit. Such a grant from an earlier acquisition in
        this thread is reused or upgraded, instead of being waited for.
        """
        require_no_event_loop("acquire", "aacquire")
        requested_at, wait, is_last_try = clock.monotonic(), TimedWait(wait_s), False
        while True:
            try:
                return self._request(wait_s, requested_at, is_cancelled, is_with_statement)
            except GrantMissed as missed:
                wait_s = wait_after(missed, wait, was_last_try=is_last_try)
                is_last_try = wait_s == 0

    def _request(
        self,
        wait_s: float | None,
        requested_at: float,
        is_cancelled: Callable[[], bool],
        is_with_statement: bool,
    ) -> Grant | None:
        request = build_request(self.resource, self._options, is_held_here=True)
        # A signal handler can raise in any call, so none may come between a grant and the `return`.
        self._acquiring[request.id] = request
        try:
            self._check_unused()
            is_query = self._is_query(wait_s, is_with_statement=is_with_statement)
            reused = reenter(
                self._locks,
                self.resource,
                self._options,
                is_with_statement=is_with_statement,
                only_if_given_up=is_query,
            )
            if reused is not None:
                self._grant = reused
                return reused
            shared = upgradable(self._locks, request, only_if_given_up=is_query)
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
                if self._grant is None or self._grant.request.id != request.id:
                    acquisition.cancel_request(self._locks, request, error)
                else:
                    release_unused([self._grant])
                self._grant = None
                raise
        finally:
            del self._acquiring[request.id]

    @markcoroutinefunction
    def aacquire(
        self, wait: Seconds | None = DEFAULT, **unknown: Never
    ) -> Coroutine[Any, Any, Grant | None]:
        """Async version of `acquire()`."""

        async def acquire() -> Grant | None:
            if unknown:
                reject_unknown_options("acquire", unknown, ("wait",))
            wait_s = wait_seconds(wait, default=self._options.wait_s)
            return await self._for_acquire()._aacquire(wait_s)

        return explicit_calls.aacquire(acquire, self._grants_of, is_enforced=self._guard_commits)

    async def _aacquire(
        self, wait_s: float | None, *, is_with_statement: bool = False
    ) -> Grant | None:
        """Async version of `_acquire()`."""
        if not reuse.is_in_transaction():
            return await self._arequest(wait_s)
        self._check_unused()
        turns = Turns.of(self._locks, self.resource)
        again = partial(
            self._areuse,
            is_with_statement=is_with_statement,
            is_query=self._is_query(wait_s, is_with_statement=is_with_statement),
        )
        return await turns.acquire(again, self._arequest, wait_s=wait_s)

    async def _areuse(
        self, wait_s: float | None, *, is_with_statement: bool, is_query: bool
    ) -> Grant | None:
        """Reuse or upgrade a grant that the transaction of the synchronous caller keeps."""
        request = build_request(self.resource, self._options, is_held_here=True)

        def in_transaction() -> None:
            store = self._locks
            self._grant = reenter(
                store,
                self.resource,
                self._options,
                is_with_statement=is_with_statement,
                only_if_given_up=is_query,
            )
            if self._grant is None and upgradable(store, request, only_if_given_up=is_query):
                BaseLock._acquire(self, wait_s, is_with_statement=is_with_statement)

        try:
            await reuse.run_in_transaction(in_transaction)
        except BaseException:
            for grant in reuse.unneeded([] if self._grant is None else [self._grant]):
                lease_renewer.release_later(grant)
            self._grant = None
            raise
        return self._grant

    async def _arequest(self, wait_s: float | None) -> Grant | None:
        requested_at, wait, is_last_try = clock.monotonic(), TimedWait(wait_s), False
        while True:
            try:
                return await self._arequest_once(wait_s, requested_at)
            except GrantMissed as missed:
                wait_s = wait_after(missed, wait, was_last_try=is_last_try)
                is_last_try = wait_s == 0

    async def _arequest_once(self, wait_s: float | None, requested_at: float) -> Grant | None:
        request = build_request(self.resource, self._options, is_held_here=True)
        self._acquiring[request.id] = request
        try:
            self._check_unused()
            acquired = await async_acquisition.acquire(self._locks, request, wait_s=wait_s)
            try:
                return self._hold(request, acquired, requested_at=requested_at)
            except BaseException as error:
                self._grant = None
                await async_acquisition.abandon(self._locks, request, error)
                raise
        finally:
            del self._acquiring[request.id]

    def _is_query(self, wait_s: float | None, *, is_with_statement: bool) -> bool:
        """Return whether the call only asks if the lock is free, even of a `with` statement."""
        return not is_with_statement and wait_s == 0

    def renew(self) -> None:
        """Call `Grant.renew()`. Raises NotOwner if no grant is held."""
        self._require_grant().renew()

    async def arenew(self) -> None:
        """Async version of `renew()`."""
        await self._require_grant().arenew()

    def release(self) -> None:
        """Call `Grant.release()`. Raises NotOwner if no grant is held."""
        own = self._of_caller()
        grant = own._require_grant()
        grant.release()
        own._clear_grant(grant)

    async def arelease(self) -> None:
        """Async version of `release()`."""
        own = self._of_caller()
        grant = own._require_grant()
        await grant.arelease()
        own._clear_grant(grant)

    def ensure_held(self) -> None:
        """Raise LockLost unless the lock is still held. See `Grant.ensure_held()`."""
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
        return self._begin_statement()

    async def __aenter__(self) -> Grant:
        return await self._abegin_statement()

    def _copy(self) -> Self:
        return type(self)(self.resource, self._options)

    def _is_acquired_by_other(self, caller: str) -> bool:
        held = self._grant
        is_held = held is not None and held.is_in_store and not held.released
        requests = list(self._acquiring.values())
        if held is not None and is_held:
            requests.append(held.request)
        return self._caller.get() is None and any(request.context != caller for request in requests)

    def _grants_of(self, acquired: Grant) -> Sequence[Grant]:
        return [acquired]

    def _acquire_for_statement(self) -> Grant:
        if (grant := self._acquire(self._options.wait_s, is_with_statement=True)) is None:
            raise self._timeout_error()
        return grant

    def _release_for_statement(self, *, has_failed: bool) -> None:
        grant, self._grant = self._grant, None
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

    def _has_statement_to_release(self) -> bool:
        return self._grant is not None

    async def _aacquire_for_statement(self) -> Grant:
        if (grant := await self._aacquire(self._options.wait_s, is_with_statement=True)) is None:
            raise self._timeout_error()
        return grant

    async def _arelease_for_statement(self, *, has_failed: bool, is_in_transaction: bool) -> None:
        grant, self._grant = self._grant, None
        if grant is None:
            return
        try:
            await arelease_after_commit([grant], is_in_transaction=is_in_transaction)
        except CoordinationError:
            if not has_failed:
                raise

    def _check_unused(self) -> None:
        """Raise InvalidArgument if this object is already acquiring or holding the lock."""
        if len(self._acquiring) > 1:
            raise self._reentry_error("being acquired")
        if (held := self._grant) is not None and held.is_in_store and not held.released:
            raise self._reentry_error("held")

    def _hold(
        self, request: LockRequest, acquired: AcquiredLease | None, *, requested_at: float
    ) -> Grant | None:
        """Make the acquired lease this object's grant, and start renewing it."""
        if acquired is None:
            self._grant = None
            return None
        self._grant = grant = Grant(
            request,
            acquired,
            store=self._locks,
            waited=clock.monotonic() - requested_at,
            max_hold_ms=self._options.max_hold_ms,
            renewals=lease_renewer if self._options.renew else None,
            releaser=explicit_calls,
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
        if self._grant is grant:
            self._grant = None

    def _reentry_error(self, state: str) -> InvalidArgument:
        fix = "Outside `with` statements, each thread needs its own lock object."
        if self.resource.kind is ResourceKind.LOCK:
            fix += " Locks are not reentrant unless you pass reentrant=True."
        else:
            fix += " So does each further grant that one thread holds at the same time."
        return InvalidArgument(
            f"{self.resource} is already {state} by this object. {fix}", name=self.name
        )

    def _require_grant(self) -> Grant:
        if (grant := self.grant) is None:
            raise NotOwner(
                f"{self.resource} is not held by this object. Acquire it with this object first.",
                name=self.name,
            )
        return grant

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name} on {self.store}>"
