"""Lets code acquire a lock that its own transaction keeps until the commit."""

from collections.abc import Callable
from contextlib import suppress

from coordination.connections.django_db import guard_scopes
from coordination.connections.django_db.async_connection_thread import blocks_orm_thread
from coordination.connections.thread_pools import has_sync_caller, run_in_orm_thread
from coordination.exceptions import CoordinationError, LockLost
from coordination.locks.client import holds
from coordination.locks.client.grant import Grant
from coordination.locks.client.holds import STATEMENT, Hold
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.nested_grant import NestedGrant
from coordination.locks.client.options import LockOptions
from coordination.locks.client.release import release_each, release_grant
from coordination.locks.core.types import LockMode, LockRequest, Resource
from coordination.locks.stores.protocol import LockStore


def reenter(
    store: LockStore,
    resource: Resource,
    options: LockOptions,
    *,
    is_with_statement: bool,
    only_if_given_up: bool,
) -> Grant | None:
    """Return this thread's grant of the lock for reuse, if its release is waiting for a commit.

    An exclusive grant also serves a shared request. Return None if there is no such grant. With
    `only_if_given_up`, a grant counts only if its last caller has called `release()`.

    The grant is extended to last as long as a new grant would. Raises StoreUnavailable or
    OutcomeUnknown if that extension fails.
    """

    def fits(hold: Hold) -> bool:
        if not _may_reuse(hold, only_if_given_up=only_if_given_up):
            return False
        request = hold.grant.request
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
        return grant if is_with_statement and not grant.released else NestedGrant(grant)
    except BaseException as error:
        if hold.finish(STATEMENT):
            lease_renewer.release_later(grant)
        if isinstance(error, LockLost):
            return None
        raise


def upgradable(store: LockStore, request: LockRequest, *, only_if_given_up: bool) -> Hold | None:
    """Return the hold of this thread's shared grant, if `request` would wait for it."""
    if request.mode is not LockMode.EXCLUSIVE:
        return None

    def fits(hold: Hold) -> bool:
        is_shared = hold.grant.request.mode is LockMode.SHARED
        return is_shared and _may_reuse(hold, only_if_given_up=only_if_given_up)

    return holds.kept_by_thread(store, request.resource, fits)


def release_unused(grants: list[Grant], *, deadline_ms: int | None = None) -> None:
    """Release grants that never reached the caller, unless a transaction keeps them."""
    with suppress(CoordinationError):  # a lost lock needs no release
        release_each(unneeded(grants), release_grant, deadline_ms=deadline_ms)


def unneeded(grants: list[Grant]) -> list[Grant]:
    """End the caller's use of these grants, and return those that no transaction keeps."""
    ended = [Hold.of(grant) for grant in grants]
    return [hold.grant for hold in ended if hold.finish(STATEMENT)]


def _may_reuse(hold: Hold, *, only_if_given_up: bool) -> bool:
    return hold.was_given_up or not only_if_given_up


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
