"""Lets code acquire a lock that its own transaction keeps until the commit."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from coordination.connections.django_db import guard_scopes
from coordination.connections.django_db.async_connection_thread import blocks_orm_thread
from coordination.connections.thread_pools import has_sync_caller, run_in_orm_thread
from coordination.exceptions import CoordinationError, LockLost
from coordination.locks.client import caller_context, holds
from coordination.locks.client.grant import Grant
from coordination.locks.client.holds import STATEMENT, Hold
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import LockOptions
from coordination.locks.client.release import release_each, release_grant
from coordination.locks.core.types import LockMode, LockRequest, Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, timeouts

PAUSE_MIN_S = 0.002
PAUSE_MAX_S = 0.05
"""How long a task waits before it looks again for a grant that another task is using."""


def reenter(
    store: LockStore, resource: Resource, options: LockOptions, *, is_block: bool
) -> Grant | None:
    """Return this thread's grant of the lock for reuse, if its release is waiting for a commit.

    An exclusive grant also serves a shared request. Return None if there is no such grant.

    The grant is extended to last as long as a new grant would. Raises StoreUnavailable or
    OutcomeUnknown if that extension fails.
    """

    def fits(grant: Grant) -> bool:
        request = grant.request
        is_stronger = options.mode is LockMode.SHARED and request.mode is LockMode.EXCLUSIVE
        return request.limit == options.limit and (request.mode is options.mode or is_stronger)

    hold = holds.kept_by_thread(store, resource, fits)
    if hold is None:
        return None
    grant = hold.grant
    try:
        if not hold.enter():
            return None
        grant.extend_for_reentry(
            ttl_ms=options.ttl_ms,
            max_hold_ms=options.max_hold_ms,
            renewals=lease_renewer if options.renew else None,
        )
        return grant if is_block else _BorrowedGrant(hold)
    except BaseException as error:
        if hold.finish(STATEMENT):
            lease_renewer.release_later(grant)
        if isinstance(error, LockLost):
            return None
        raise


def upgradable(store: LockStore, request: LockRequest) -> Hold | None:
    """Return the hold of this thread's shared grant, if `request` would wait for it."""
    if request.mode is not LockMode.EXCLUSIVE:
        return None
    return holds.kept_by_thread(
        store, request.resource, lambda grant: grant.request.mode is LockMode.SHARED
    )


def release_unused(grants: list[Grant], *, deadline_ms: int | None = None) -> None:
    """Release grants that never reached the caller, unless a transaction keeps them."""
    with suppress(CoordinationError):  # a lost lock needs no release
        release_each(unneeded(grants), release_grant, deadline_ms=deadline_ms)


def unneeded(grants: list[Grant]) -> list[Grant]:
    """End the caller's use of these grants, and return those that no transaction keeps."""
    ended = [Hold.of(grant) for grant in grants]
    return [hold.grant for hold in ended if hold.finish(STATEMENT)]


class _BorrowedGrant(Grant):
    """What `acquire()` returns for a lock that the transaction already holds until its end."""

    __slots__ = ("_is_returned", "_lender")

    def __init__(self, hold: Hold) -> None:
        self.__dict__ = hold.grant.__dict__
        self._lender = hold
        self._is_returned = False

    @property
    def released(self) -> bool:
        """Whether this acquisition was released. The transaction may still hold the lock."""
        return self._released or self._is_returned

    def _give_up(self) -> None:
        """Leave the grant to the transaction, which still needs it."""

    def _release(self, *, deadline_ms: int | None = None) -> None:
        if self._is_returned:
            raise self._not_owner_error("was already released")
        if self._lender.finish(STATEMENT):
            self._lender.grant._release(deadline_ms=deadline_ms)
        self._is_returned = True


# Async code


def is_in_transaction() -> bool:
    """Return whether the ORM calls of this coroutine run in a transaction that is open."""
    transaction = guard_scopes.enclosing_transaction()
    if transaction is None or blocks_orm_thread():
        return False
    return transaction.has_async_owner or has_sync_caller()


async def run_in_transaction(call: Callable[[], None]) -> None:
    """Run `call` in the thread of that transaction, unless it has stopped serving this task."""
    has_started = False

    def run() -> None:
        nonlocal has_started
        has_started = True
        call()

    try:
        await run_in_orm_thread(run)
    except RuntimeError:  # as if a background task has outlived `async_to_sync`
        if has_started:
            raise


@dataclass(slots=True)
class Turns:
    """Lets the asyncio tasks of one transaction take turns with the grants that it keeps.

    A task that waited in the store would wait for the commit, which waits for that task.
    """

    next: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: WeakKeyDictionary[Grant, str] = field(default_factory=WeakKeyDictionary)
    """The task that has acquired each grant last."""

    @staticmethod
    def of(store: LockStore, resource: Resource) -> "Turns":
        """Return the turns of the transaction around this coroutine."""
        transaction = guard_scopes.enclosing_transaction()
        shared = {} if transaction is None else transaction.shared
        turns: Turns = shared.setdefault((asyncio.get_running_loop(), store, resource), Turns())
        return turns

    async def acquire(
        self,
        reuse: Callable[[float | None], Awaitable[Grant | None]],
        request: Callable[[float | None], Awaitable[Grant | None]],
        *,
        wait_s: float | None,
    ) -> Grant | None:
        """Return a grant from `reuse` or else from `request`, which get the seconds to wait."""
        until = math.inf if wait_s is None else clock.monotonic() + wait_s
        try:
            async with nullcontext() if wait_s is None else timeouts.timeout(wait_s):
                await self.next.acquire()
        except TimeoutError:
            return self._note(await reuse(0) or await request(0))
        try:
            return self._note(await self._acquire_first(reuse, request, until))
        finally:
            self.next.release()

    async def _acquire_first(
        self,
        reuse: Callable[[float | None], Awaitable[Grant | None]],
        request: Callable[[float | None], Awaitable[Grant | None]],
        until: float,
    ) -> Grant | None:
        pause_s = PAUSE_MIN_S
        while True:
            left_s = None if until == math.inf else max(0.0, until - clock.monotonic())
            if grant := await reuse(left_s):
                return grant
            modes = self._modes_of_other_tasks()
            if not modes:
                return await request(left_s)
            if LockMode.EXCLUSIVE not in modes and (grant := await request(0)):
                return grant
            if left_s == 0:
                return None
            await timeouts.sleep(min(pause_s, left_s or pause_s))
            pause_s = min(2 * pause_s, PAUSE_MAX_S)

    def _modes_of_other_tasks(self) -> set[LockMode]:
        own = caller_context.current()
        others = [grant for grant, user in self.users.items() if user != own]
        return {each.request.mode for each in others if not each.released and each.lost is None}

    def _note(self, grant: Grant | None) -> Grant | None:
        if grant is not None:
            self.users[grant] = caller_context.current()
        return grant
