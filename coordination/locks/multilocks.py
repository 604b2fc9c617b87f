"""The `multilock()` function: acquires several locks in name order, which prevents deadlocks."""

from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from inspect import markcoroutinefunction
from types import MappingProxyType
from typing import Any, Never, Self

from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    LockTimeout,
    NotOwner,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.kernel.names import Name
from coordination.locks.api import Lock
from coordination.locks.client import explicit_calls
from coordination.locks.client.grant import Grant, unless_loss_is_reported
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import (
    DEFAULT,
    Seconds,
    reject_unknown_options,
    validate_options,
    validate_resource,
    wait_seconds,
)
from coordination.locks.client.release import arelease_grants, release_each
from coordination.locks.client.reuse import release_unused, unneeded
from coordination.locks.client.scopes import arelease_after_commit, release_after_commit
from coordination.locks.client.statements import WithStatements
from coordination.locks.client.thread_pool import lock_threads
from coordination.locks.core.types import ResourceKind
from coordination.runtime import clock
from coordination.runtime.waits import clean_up_if_interrupted, cleanup_ms


class MultiGrant:
    """The locks that a `multilock()` has acquired, which are renewed and released together."""

    def __init__(self, grants: tuple[Grant, ...]) -> None:
        self.grants = grants
        """The individual grants, sorted by lock name."""

    @property
    def tokens(self) -> Mapping[str, int]:
        """The fencing token of each lock, by lock name."""
        return MappingProxyType({grant.name: grant.token for grant in self.grants})

    @property
    def lost(self) -> str | None:
        """The reason why one of the locks was lost, or None. See `Grant.lost`."""
        return next(filter(None, (grant.lost for grant in self.grants)), None)

    def ensure_held(self) -> None:
        """Raise LockLost unless all of the locks are still held."""
        for grant in self.grants:
            grant.ensure_held()

    def renew(self) -> None:
        """Restart all leases. Stops at the first error, as raised by `Grant.renew()`."""
        for grant in self.grants:
            grant.renew()

    def release(self) -> None:
        """Call each `Grant.release()` in reverse order, and then raise the first error, if any."""
        require_no_event_loop("release", "arelease")
        self._release_each(self._unreleased(), Grant.release)

    async def arelease(self) -> None:
        """Async version of `release()`. A cancellation does not stop it."""
        with unless_loss_is_reported():
            if grants := await explicit_calls.agive_up(self._unreleased()):
                release = partial(self._release_each, grants, _release_in_store)
                store = grants[0].lock_store
                await lock_threads.run(release, store=store, calls=len(grants), is_cleanup=True)

    def _unreleased(self) -> Sequence[Grant]:
        # A retry skips the locks that the earlier call released.
        return [grant for grant in self.grants if not grant.released] or self.grants

    def _release_each(self, grants: Sequence[Grant], release: Callable[[Grant], None]) -> None:
        try:
            release_each(grants, release)
        except StoreUnavailable as error:
            if not any(grant.released for grant in grants):
                raise
            raise OutcomeUnknown(
                f"Only some locks of {self!r} were released. Call release() again. {error}",
                store=error.store,
            ) from error
        except BaseException as error:
            clean_up_if_interrupted(error, partial(release_each, grants, release))
            raise

    def __repr__(self) -> str:
        return f"<MultiGrant {', '.join(grant.name for grant in self.grants)}>"


class MultiLock(WithStatements[MultiGrant]):
    """A set of locks that are acquired all together or not at all."""

    def __init__(self, names: tuple[Name, ...], options: Mapping[str, Any]) -> None:
        resources = [validate_resource(ResourceKind.LOCK, name) for name in names]
        if not resources:
            raise InvalidArgument("multilock needs at least one name.")
        duplicates = [each.name for each, count in Counter(resources).items() if count > 1]
        if duplicates:
            raise InvalidArgument(f"multilock was given {min(duplicates)!r} more than once.")
        in_order = sorted(resources, key=lambda each: each.name)
        checked = [(each, validate_options(each, options)) for each in in_order]
        self._wait_s = checked[0][1].wait_s
        self._locks = [Lock(resource, lock_options) for resource, lock_options in checked]
        self._grant: MultiGrant | None = None
        self._arguments = (names, options)
        super().__init__(guard_commits=checked[0][1].guard_commits)

    def acquire(self, wait: Seconds | None = DEFAULT, **unknown: Never) -> MultiGrant | None:
        """Acquire all locks, or return None if one is still busy after `wait` seconds in total."""
        if unknown:
            reject_unknown_options("acquire", unknown, ("wait",))
        held = self._acquire(wait_seconds(wait, default=self._wait_s))
        try:
            if held is not None:
                explicit_calls.guard_acquired(held.grants, is_enforced=self._guard_commits)
        except BaseException as error:
            if held is not None:
                clean_up_if_interrupted(error, held.release)
            raise
        return held

    def _acquire(
        self, wait_s: float | None, *, is_with_statement: bool = False
    ) -> MultiGrant | None:
        until = _deadline(wait_s)
        grants: list[Grant] = []
        try:
            for lock in self._locks:
                grant, lock._grant = (
                    lock._acquire(_seconds_left(until), is_with_statement=is_with_statement),
                    None,
                )
                if grant is None:
                    release_unused(grants, deadline_ms=cleanup_ms(None))
                    return None
                grants.append(grant)
            return MultiGrant(tuple(grants))
        except BaseException as error:
            release_unused(grants, deadline_ms=cleanup_ms(error))
            raise

    @markcoroutinefunction
    def aacquire(
        self, wait: Seconds | None = DEFAULT, **unknown: Never
    ) -> Coroutine[Any, Any, MultiGrant | None]:
        """Async version of `acquire()`."""

        async def acquire() -> MultiGrant | None:
            if unknown:
                reject_unknown_options("acquire", unknown, ("wait",))
            return await self._aacquire(wait_seconds(wait, default=self._wait_s))

        return explicit_calls.aacquire(acquire, self._grants_of, is_enforced=self._guard_commits)

    async def _aacquire(
        self, wait_s: float | None, *, is_with_statement: bool = False
    ) -> MultiGrant | None:
        until = _deadline(wait_s)
        grants: list[Grant] = []
        try:
            for lock in self._locks:
                grant = await lock._aacquire(
                    _seconds_left(until), is_with_statement=is_with_statement
                )
                lock._grant = None
                if grant is None:
                    break
                grants.append(grant)
            else:
                return MultiGrant(tuple(grants))
        except BaseException as error:
            await _arelease_unused(grants, error)
            raise
        await _arelease_unused(grants, None)
        return None

    def __enter__(self) -> MultiGrant:
        return self._begin_statement()

    async def __aenter__(self) -> MultiGrant:
        return await self._abegin_statement()

    def _copy(self) -> Self:
        return type(self)(*self._arguments)

    def _is_acquired_by_other(self, caller: str) -> bool:
        return self._caller.get() is None and any(
            lock._is_acquired_by_other(caller) for lock in self._locks
        )

    def _grants_of(self, acquired: MultiGrant) -> Sequence[Grant]:
        return acquired.grants

    def _acquire_for_statement(self) -> MultiGrant:
        self._check_not_held()
        if (grant := self._acquire(self._wait_s, is_with_statement=True)) is None:
            raise self._timeout_error()
        self._grant = grant
        return grant

    def _release_for_statement(self, *, has_failed: bool) -> None:
        held, self._grant = self._grant, None
        if held is None:
            raise _not_held_error()
        try:
            release_each(held.grants, release_after_commit)
        except CoordinationError:
            if not has_failed:
                raise
        except BaseException as interruption:
            again = partial(release_each, held.grants, release_after_commit)
            clean_up_if_interrupted(interruption, again)
            raise

    def _has_statement_to_release(self) -> bool:
        return self._grant is not None

    async def _aacquire_for_statement(self) -> MultiGrant:
        self._check_not_held()
        if (grant := await self._aacquire(self._wait_s, is_with_statement=True)) is None:
            raise self._timeout_error()
        self._grant = grant
        return grant

    async def _arelease_for_statement(self, *, has_failed: bool, is_in_transaction: bool) -> None:
        held, self._grant = self._grant, None
        if held is None:
            raise _not_held_error()
        try:
            await arelease_after_commit(held.grants, is_in_transaction=is_in_transaction)
        except CoordinationError:
            if not has_failed:
                raise

    def _check_not_held(self) -> None:
        """Raise InvalidArgument if this object already holds its locks, as in a nested `with`.

        Nesting is rejected because only one of the two blocks could release the locks.
        """
        if self._grant is not None and not any(each.known_loss for each in self._grant.grants):
            raise InvalidArgument(
                f"{self._grant!r} is already held by this object. It is not reentrant, so leave "
                "the outer `with` statement first."
            )

    def _timeout_error(self) -> LockTimeout:
        names = ", ".join(lock.name for lock in self._locks)
        return LockTimeout(
            f"One of the locks {names} was still busy after {self._wait_s or 0:g} s."
        )


def _release_in_store(grant: Grant) -> None:
    grant.release_in_store()


def _not_held_error() -> NotOwner:
    return NotOwner(
        "This multilock is not held by this object: it was never acquired, or was already released."
    )


async def _arelease_unused(acquired: list[Grant], cause: BaseException | None) -> None:
    grants = unneeded(acquired)
    if isinstance(cause, GeneratorExit):  # a closed coroutine cannot wait
        for grant in grants:
            lease_renewer.release_later(grant)
    elif grants:
        with suppress(CoordinationError):  # a lost lock needs no release
            await arelease_grants(grants, deadline_ms=cleanup_ms(cause))


def _deadline(wait_s: float | None) -> float | None:
    return None if wait_s is None else clock.monotonic() + wait_s


def _seconds_left(until: float | None) -> float | None:
    return None if until is None else max(0.0, until - clock.monotonic())


def multilock(  # noqa: PLR0913
    *names: Name,
    ttl: Seconds | None = None,
    wait: Seconds | None = DEFAULT,
    shared: bool = False,
    renew: bool = True,
    max_hold: Seconds | None = DEFAULT,
    using: str | None = None,
    owner: Name | None = None,
    metadata: Mapping[str, Any] | None = None,
    guard_commits: bool = True,
    **unknown: Never,
) -> MultiLock:
    """Return a lock on several names. They are acquired in sorted order, all or none.

    Args:
        *names: Distinct names, as for `lock()`. They may be routed to different stores.
        wait: Seconds to wait for all of the locks in total.

    The other options are those of `lock()`. The stores are not contacted until the locks are
    acquired. Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    options = {
        "ttl": ttl,
        "wait": wait,
        "shared": shared,
        "renew": renew,
        "max_hold": max_hold,
        "using": using,
        "owner": owner,
        "metadata": metadata,
        "guard_commits": guard_commits,
        **unknown,
    }
    return MultiLock(names, options)
