"""Acquires a lock from an asyncio task. See `acquisition` for how waiting works.

Calls to the store are short and have a deadline, so they run in a thread pool. The wait between two
calls can be long, and it occupies no thread.
"""

import math
from functools import partial

from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.locks.client.acquisition import (
    WAITER_TTL_MS,
    cancel_request,
    deadlock_error,
    logging_cancel_errors,
    require_active,
    send_acquire,
    wait_span,
)
from coordination.locks.client.call_limits import limits_of
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.outages import OutageTracker
from coordination.locks.client.thread_pool import lock_threads
from coordination.locks.client.waiter import waiting
from coordination.locks.core.types import (
    AcquiredLease,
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
            join = partial(send_acquire, store, request, WAITER_TTL_MS if wait_s != 0 else 0)
            reply, sent_at = await limits_of(store).joins.arun(join, store=store, until=until)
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
    poll = partial(send_acquire, store, request, WAITER_TTL_MS)
    with (
        waiting(store, request, waiter_ttl_ms=WAITER_TTL_MS) as waiter,
        deadlock_detector.monitor(request, waiter.wakeup) as monitored,
    ):
        while (left_s := until - clock.monotonic()) > 0:
            sleep_s = waiter.plan_sleep(blocked, left_s=left_s, must_poll=outage.is_active)
            await waiter.wakeup.wait_async(sleep_s)
            waiter.raise_if_failed()
            try:
                reply, sent_at = await limits_of(store).polls.arun(poll, store=store)
            except (StoreUnavailable, OutcomeUnknown) as error:
                blocked = outage.tolerate(error)
                continue
            outage.end()
            result = require_active(reply, request, store)
            if isinstance(result, Granted):
                return AcquiredLease(result, sent_at)
            if monitored.deadlocked is not None:
                raise deadlock_error(monitored.deadlocked, request)
            blocked = result
    outage.raise_if_timed_out()
    await cancel(store, request)
    return None


async def cancel(store: LockStore, request: LockRequest) -> None:
    """Remove the request from the lock's wait queue, or release the lock if it was just granted.

    This is the async version of `cancel_request()`.
    """
    with logging_cancel_errors(request):
        await limits_of(store).polls.arun(
            lambda left_ms: store.release(request, deadline_ms=left_ms), store=store
        )
