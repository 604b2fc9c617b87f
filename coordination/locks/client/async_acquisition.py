"""Acquires a lock from an asyncio task. See `acquisition` for how waiting works.

Calls to the store are short and have a deadline, so they run in a thread pool. The wait between two
calls can be long, and it occupies no thread.
"""

from contextlib import suppress
from functools import partial
from typing import cast

from coordination.exceptions import (
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client.acquisition import (
    WAITER_TTL_MS,
    WaitSteps,
    cancel_request,
    handling_cancel_errors,
    require_active,
    send_acquire,
    send_cancel,
    wait_span,
    wait_steps,
)
from coordination.locks.client.call_limits import limits_of
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.client.outages import OutageTracker, is_refusal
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
from coordination.runtime.waits import LAST_TRY_MS, TimedWait, cleanup_ms


async def acquire(
    store: LockStore, request: LockRequest, *, wait_s: float | None
) -> AcquiredLease | None:
    """Acquire a lock from an asyncio task, waiting up to `wait_s` seconds (None waits forever).

    Return the lease, or None if the lock is still busy. If the task is cancelled, its request
    leaves the wait queue, or releases the lock if the lock was just granted.
    """
    wait = TimedWait(wait_s)
    outage = None
    sent_at = clock.monotonic()
    try:
        try:
            join = partial(send_acquire, store, request, WAITER_TTL_MS if wait_s != 0 else 0)
            reply, sent_at = await limits_of(store).joins.arun(join, store=store, until=wait.until)
        except (StoreUnavailable, OutcomeUnknown) as error:
            if is_refusal(error, store, sent_at=sent_at) or clock.monotonic() >= wait.until:
                raise
            outage = OutageTracker(request.resource, until=wait.until)
            reply = outage.tolerate(error)
        result = require_active(reply, request, store)
        if isinstance(result, Granted):
            return AcquiredLease(result, sent_at)
        if result.position is None:
            return None
        outage = outage or OutageTracker(request.resource, until=wait.until)
        with (
            wait_span(store, request),
            waiting(store, request, waiter_ttl_ms=WAITER_TTL_MS) as waiter,
            deadlock_detector.monitor(request, waiter.wakeup) as monitored,
        ):
            # A task confirms a handover by polling. `accept_handover()` can block, so it would need
            # a thread just as a poll does, and a cancelled task would leave its reply unread.
            first = LastPoll(result, sent_at)
            steps = wait_steps(store, waiter, monitored, first, outage, accept_handover=False)
            acquired = await _run_steps(steps, store, waiter, wait)
        if acquired is not None:
            return acquired
    except InvalidArgument, NotSupportedByStore:
        raise  # the store rejected the request, so there is nothing to cancel
    except BaseException as error:
        is_unsent = outage is None and isinstance(error, StoreUnavailable)
        await abandon(store, request, error, retries=not is_unsent)
        raise
    leave_ms = wait.request_ms(store.deadline_ms, at_least_ms=LAST_TRY_MS)
    await cancel(store, request, deadline_ms=leave_ms)
    return None


async def _run_steps(
    steps: WaitSteps, store: LockStore, waiter: LockWaiter, wait: TimedWait
) -> AcquiredLease | None:
    result: object
    try:
        step = next(steps)
        while True:
            try:
                if callable(step):
                    poll_ms = wait.request_ms(store.deadline_ms)
                    result = await limits_of(store).polls.arun(
                        step, store=store, deadline_ms=poll_ms
                    )
                else:
                    result = await waiter.wakeup.wait_async(step)
            except (StoreUnavailable, OutcomeUnknown) as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as stop:
        return cast("AcquiredLease | None", stop.value)


async def cancel(store: LockStore, request: LockRequest, *, deadline_ms: int) -> None:
    """Remove the request from the lock's wait queue, or release the lock if it was just granted.

    This is the async version of `cancel_request()`. It waits for its turn without a thread.
    """
    send = partial(send_cancel, store, request, None)
    try:
        with handling_cancel_errors(store, request):
            await limits_of(store).polls.arun(send, store=store, deadline_ms=deadline_ms)
    except BaseException as error:
        await abandon(store, request, error)
        raise


async def abandon(
    store: LockStore, request: LockRequest, cause: BaseException, *, retries: bool = True
) -> None:
    """Like `cancel`, after the exception `cause`. Another cancellation does not stop it.

    This is safe while a call is still in flight, because a cancelled id is not granted later.
    """
    call = partial(cancel_request, store, request, cause, retries=retries)
    if isinstance(cause, GeneratorExit):  # a closed coroutine cannot wait
        lock_threads.submit(call, store=store)
        return
    until = clock.monotonic() + cleanup_ms(cause) / 1000
    with suppress(OutcomeUnknown):  # no thread was free in time, but the call still runs
        await lock_threads.run_until(call, alias=store.alias, until=until, is_cleanup=True)
