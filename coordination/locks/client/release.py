"""Releases grants in their stores, in the background if a store does not respond."""

import logging
from collections.abc import Callable, Sequence
from functools import partial

from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import (
    CoordinationError,
    LockLost,
    NotOwner,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client import thread_pool
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.runtime import clock, deadlines
from coordination.runtime.waits import clean_up_if_interrupted

logger = logging.getLogger(__name__)


def release_grant(grant: Grant) -> None:
    """Release the grant, unless it is already released. Raises LockLost if the lock was lost.

    If the store does not respond, the lease renewal thread retries the release and no error is
    raised. That thread also takes over if the store's connection is in use, which can happen when
    the garbage collector closes an unfinished generator that holds a lock.
    """
    if grant.has_left_store:
        return
    reason = grant.known_loss
    try:
        _release_in_store(grant)
    except NotOwner as error:
        reason = reason or str(error)
    except (StoreUnavailable, OutcomeUnknown) as error:
        if reason is None or grant.needs_release:
            _release_in_background(grant, error)
    if reason is not None:
        raise lost_error(grant, reason)


def _release_in_store(grant: Grant) -> None:
    require_no_event_loop("release", "arelease")
    try:
        grant.release_in_store()
    except BaseException as error:
        clean_up_if_interrupted(error, grant.release_in_store)
        raise


def lost_error(grant: Grant, reason: str) -> LockLost:
    """Return the error with which a `with` statement ends if its lock was lost."""
    return LockLost(
        f"{grant.resource} was lost before the end of the `with` block: {reason}.",
        name=grant.name,
        store=grant.store,
        reason=reason,
    )


def release_each(
    grants: Sequence[Grant], release: Callable[[Grant], None], *, deadline_ms: int | None = None
) -> None:
    """Pass each grant to `release` in reverse order, then raise the first error, if any.

    An unresponsive store gets `deadline_ms`, or its own deadline, only once for all its grants.
    """
    first_error: CoordinationError | None = None
    until: dict[str, float] = {}
    for grant in reversed(grants):
        limit_s = (deadline_ms or grant.lock_store.deadline_ms) / 1000
        at = until.setdefault(grant.store, clock.monotonic() + limit_s)
        try:
            deadlines.run(partial(release, grant), until=at)
        except CoordinationError as error:
            first_error = first_error or error
        if grant.released:
            del until[grant.store]
    if first_error is not None:
        raise first_error


async def arelease_grants(grants: Sequence[Grant], *, deadline_ms: int | None = None) -> None:
    """Async version of `release_grant()` for several grants. A cancellation does not stop it."""
    release = partial(release_each, grants, release_grant, deadline_ms=deadline_ms)
    try:
        await thread_pool.in_thread(release, store=grants[0].lock_store, is_cleanup=True)
    except OutcomeUnknown as busy:  # no thread of the pool was free in time
        for grant in grants:
            _release_in_background(grant, busy)


def _release_in_background(grant: Grant, error: CoordinationError) -> None:
    """Have the renewal thread release the grant as soon as the store responds."""
    logger.warning("Could not release %r; will retry in the background: %s", grant, error)
    lease_renewer.release_later(grant)
