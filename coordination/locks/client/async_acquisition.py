"""Acquires a lock from an asyncio task. See `acquisition` for how waiting works.

Calls to the store are short and have a deadline, so they run in a thread pool. The wait between two
calls can be long, and it occupies no thread.
"""

import math
from functools import partial

from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.locks.client.acquisition import (
    WAITER_TTL_MS,
    OutageTracker,
    cancel_request,
    deadlock_error,
    poll_delay_s,
    require_active,
    send_acquire,
    wait_span,
)
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.thread_pool import in_thread, lock_threads
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Blocked,
    Granted,
    LockRequest,
)
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock


async def acquire(
    store: LockStore, request: LockRequest, *, wait_s: float | None
) -> AcquiredLease | None:
    """Acquire a lock from an asyncio task, waiting up to `wait_s` seconds (None waits forever).

    Return the lease, or None if the lock is still busy. If the task is cancelled, its request
    leaves the wait queue, or releases the lock if the lock was just granted.
    """
    until = math.inf if wait_s is None else clock.monotonic() + wait_s
    outage = OutageTracker(request.resource, until=until)
    sent_at = clock.monotonic()
    try:
        try:
            reply = await _send(store, request, WAITER_TTL_MS if wait_s != 0 else 0)
        except OutcomeUnknown as error:
            reply = outage.first_reply_lost(error, store, sent_at=sent_at)
        result = require_active(reply, request, store)
        if isinstance(result, Granted):
            return AcquiredLease(result, sent_at)
        if result.position is None:
            return None
        with wait_span(store, request):
            return await _wait(store, request, result, outage, until=until)
    except InvalidArgument:
        raise  # the store rejected the request, so there is nothing to cancel
    except BaseException as error:
        # This is safe while the call is still in flight: a cancelled id is not granted later.
        lock_threads.submit(partial(cancel_request, store, request, error), store=store)
        raise


async def _wait(
    store: LockStore, request: LockRequest, blocked: Blocked, outage: OutageTracker, *, until: float
) -> AcquiredLease | None:
    with store.wakeup(request) as wakeup, deadlock_detector.monitor(request, wakeup) as waiter:
        while clock.monotonic() < until:
            await wakeup.wait_async(poll_delay_s(blocked, until=until))
            sent_at = clock.monotonic()
            try:
                reply = await _send(store, request, WAITER_TTL_MS)
            except (StoreUnavailable, OutcomeUnknown) as error:
                blocked = outage.tolerate(error, blocked)
                continue
            outage.end()
            result = require_active(reply, request, store)
            if isinstance(result, Granted):
                return AcquiredLease(result, sent_at)
            if waiter.deadlocked is not None:
                raise deadlock_error(waiter.deadlocked, request)
            blocked = result
    outage.raise_if_timed_out()
    await in_thread(lambda: cancel_request(store, request), store=store)
    return None


async def _send(store: LockStore, request: LockRequest, waiter_ttl_ms: int) -> AcquireResult:
    return await in_thread(
        lambda: send_acquire(store, request, waiter_ttl_ms=waiter_ttl_ms), store=store
    )
