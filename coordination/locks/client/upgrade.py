"""Turns a transaction's shared grant into an exclusive one, with no other holder in between.

The exclusive request joins the queue. Once it is the first waiter and only the caller's own shared
grant is in its way, releasing that grant hands the lock to it.
"""

import time

from coordination.exceptions import Deadlock
from coordination.locks.client import acquisition
from coordination.locks.client.grant import Grant
from coordination.locks.core.types import AcquiredLease, Granted, LockRequest
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock
from coordination.runtime.waits import TimedWait

POLL_S = 0.05
HANDOVER_S = 1.0
"""A store gives the lock to the next waiter if a handover is not confirmed soon after this time."""


def upgrade(
    store: LockStore, request: LockRequest, shared: Grant, *, wait_s: float | None
) -> AcquiredLease | None:
    """Return the exclusive lease, or None if other holders remain after `wait_s`.

    Raises Deadlock if another caller is already waiting for `shared`, and LockLost if it is lost.
    """
    until = TimedWait(wait_s).until
    try:
        while not _is_next(store, request, shared):
            if clock.monotonic() >= until:
                acquisition.cancel_request(store, request)
                return None
            time.sleep(POLL_S)
        return _swap(store, request, shared)
    except BaseException as error:
        acquisition.cancel_request(store, request, error)
        raise


def _is_next(store: LockStore, request: LockRequest, shared: Grant) -> bool:
    acquisition.send_acquire(store, request, acquisition.WAITER_TTL_MS, store.deadline_ms)
    info = store.info(request.resource)
    if all(holder.id != shared.request.id for holder in info.holders):
        shared.mark_removed()
    if (reason := shared.lost) is not None:
        raise shared.lost_error(reason)
    if info.waiters and info.waiters[0].id != request.id:
        raise Deadlock(
            f"{request.resource} is held with shared=True by this transaction, and "
            f"{info.waiters[0].owner} already waits for it. Repeat the transaction, or acquire the "
            "exclusive lock first.",
            name=request.name,
            store=store.alias,
        )
    return len(info.holders) == 1 and bool(info.waiters)


def _swap(store: LockStore, request: LockRequest, shared: Grant) -> AcquiredLease:
    started = clock.monotonic()
    try:
        shared.release_in_store()
        reply, sent_at = acquisition.send_acquire(
            store, request, acquisition.WAITER_TTL_MS, store.deadline_ms
        )
        if isinstance(reply, Granted) and clock.monotonic() - started < HANDOVER_S:
            return AcquiredLease(reply, sent_at)
        raise shared.lost_error("it was not handed over in time to become exclusive")
    except BaseException:
        shared.mark_lost("it ended while it was to become exclusive")
        raise
