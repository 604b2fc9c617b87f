"""Acquires a lock from an asyncio task. See `acquisition` for how waiting works.

Calls to the store are short and have a deadline, so they run in a thread pool. The wait between two
calls can be long, and it occupies no thread.
"""

import math
from functools import partial
from typing import cast

from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.locks.client.acquisition import (
    WAITER_TTL_MS,
    WaitSteps,
    cancel_request,
    logging_cancel_errors,
    require_active,
    send_acquire,
    wait_span,
    wait_steps,
)
from coordination.locks.client.call_limits import limits_of
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.outages import OutageTracker
from coordination.locks.client.thread_pool import lock_threads
from coordination.locks.client.waiter import LockWaiter, waiting
from coordination.locks.core.types import (
    AcquiredLease,
    Granted,
    LastPoll,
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
        with (
            wait_span(store, request),
            waiting(store, request, waiter_ttl_ms=WAITER_TTL_MS) as waiter,
            deadlock_detector.monitor(request, waiter.wakeup) as monitored,
        ):
            # A task confirms a handover by polling. `accept_handover()` can block, so it would need
            # a thread just as a poll does, and a cancelled task would leave its reply unread.
            first = LastPoll(result, sent_at)
            steps = wait_steps(store, waiter, monitored, first, outage, accept_handover=False)
            acquired = await _run_steps(steps, store, waiter)
        if acquired is not None:
            return acquired
        await cancel(store, request)
    except InvalidArgument:
        raise  # the store rejected the request, so there is nothing to cancel
    except BaseException as error:
        # This is safe while the call is still in flight: a cancelled id is not granted later.
        lock_threads.submit(partial(cancel_request, store, request, error), store=store)
        raise
    return None


async def _run_steps(
    steps: WaitSteps, store: LockStore, waiter: LockWaiter
) -> AcquiredLease | None:
    result: object
    try:
        step = next(steps)
        while True:
            try:
                if callable(step):
                    result = await limits_of(store).polls.arun(step, store=store)
                else:
                    result = await waiter.wakeup.wait_async(step)
            except (StoreUnavailable, OutcomeUnknown) as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as stop:
        return cast("AcquiredLease | None", stop.value)


async def cancel(store: LockStore, request: LockRequest) -> None:
    """Remove the request from the lock's wait queue, or release the lock if it was just granted.

    This is the async version of `cancel_request()`.
    """
    with logging_cancel_errors(request):
        await limits_of(store).polls.arun(
            lambda left_ms: store.release(request, deadline_ms=left_ms), store=store
        )
