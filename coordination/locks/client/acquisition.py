"""Acquires a lock from a thread: joins the store's wait queue and blocks until it is granted.

A waiter sleeps until a notification or the process's `heartbeat` wakes it, and then polls the
store. It keeps retrying while the store does not respond. Only a new request that the store refuses
fails at once.

The wait loop is a generator of steps, so that `async_acquisition` shares it.
"""

import logging
import math
import sys
from asyncio import CancelledError
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any, cast

from coordination.connections import tracing
from coordination.connections.tracing import RecordedSpan
from coordination.exceptions import (
    CoordinationError,
    Deadlock,
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client.call_limits import limits_of
from coordination.locks.client.deadlock_detector import MonitoredWaiter, deadlock_detector
from coordination.locks.client.grant import AbandonedRequest
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.outages import OutageTracker, is_refusal
from coordination.locks.client.waiter import LockWaiter, never_cancelled, waiting
from coordination.locks.core.deadlocks import DeadlockCycle
from coordination.locks.core.events import TIMED_OUT
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Blocked,
    Granted,
    LastPoll,
    LockRequest,
    RequestFinished,
    ResourceKind,
)
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, deadlines
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.waits import LAST_TRY_MS, TimedWait, clean_up_if_interrupted, cleanup_ms

logger = logging.getLogger(__name__)

WAITER_TTL_MS = 8_000
"""How long the store keeps a waiter's queue position without a heartbeat or poll."""

STALE_REPLY_S = 1.0
"""The least that a grant lasts in a store that has taken its process for dead."""

WaitSteps = Generator[float | Callable[[int], object], Any, AcquiredLease | None]


class GrantMissed(OutcomeUnknown):
    """The request's grant has ended before its caller has seen it. No work has run under it."""


def acquire(
    store: LockStore,
    request: LockRequest,
    *,
    wait_s: float | None,
    is_cancelled: Callable[[], bool] = never_cancelled,
    auto_renew: bool = False,
) -> AcquiredLease | None:
    """Acquire the lock and return its lease, or None if it is still busy after `wait_s`.

    `wait_s=None` waits forever and 0 does not wait. `is_cancelled` is checked about once a
    second, also from another thread.

    When the store passes a released lock to a waiter, the waiter must confirm that it takes the
    lock. With `auto_renew`, this function may return without waiting for the reply to that
    confirmation, because the lease renewal thread reads the reply later.

    Raises StoreUnavailable if the store refuses the new request, the store's error if the wait ends
    during an outage, and GrantMissed.
    """
    if sys.is_finalizing():
        wait_s = 0  # no thread could wake the waiter, and starting one would hang
    wait = TimedWait(wait_s)
    until, outage = wait.until, None
    sent_at = clock.monotonic()
    try:
        try:
            reply, sent_at = limits_of(store).joins.run(
                partial(send_acquire, store, request, WAITER_TTL_MS if wait_s != 0 else 0),
                deadline_ms=store.deadline_ms,
                until=until,
            )
        except (StoreUnavailable, OutcomeUnknown) as error:
            if is_refusal(error, store, sent_at=sent_at) or clock.monotonic() >= until:
                raise
            outage = OutageTracker(request.resource, until=until)
            reply = outage.tolerate(error)
        result = require_active(reply, request, store)
        if isinstance(result, Granted):
            return AcquiredLease(result, sent_at)
        if result.position is None:
            return None
        outage = outage or OutageTracker(request.resource, until=until)
        with (
            wait_span(store, request),
            waiting(
                store, request, waiter_ttl_ms=WAITER_TTL_MS, is_cancelled=is_cancelled
            ) as waiter,
            deadlock_detector.monitor(request, waiter.wakeup) as monitored,
        ):
            first = LastPoll(result, sent_at)
            steps = wait_steps(store, waiter, monitored, first, outage, accept_handover=auto_renew)
            acquired = _run_steps(steps, store, waiter, wait)
        if acquired is not None:
            return acquired
        leave_ms = wait.request_ms(store.deadline_ms, at_least_ms=LAST_TRY_MS)
        cancel_request(store, request, deadline_ms=leave_ms)
    except InvalidArgument, NotSupportedByStore:
        raise  # the store rejected the request, so there is nothing to cancel
    except BaseException as error:
        # The caller is leaving, so the lock must not be granted to this request later.
        is_unsent = outage is None and isinstance(error, StoreUnavailable)
        cancel_request(store, request, error, retries=not is_unsent)
        raise
    return None


def wait_steps(
    store: LockStore,
    waiter: LockWaiter,
    monitored: MonitoredWaiter,
    first: LastPoll,
    outage: OutageTracker,
    *,
    accept_handover: bool,
) -> WaitSteps:
    """Yield the steps of a queued request, and return its lease, or None if the wait ends first.

    A step is the seconds to sleep on the waiter's `Wakeup`, or a poll to call with a deadline. The
    caller sends a poll's result back, or throws in its StoreUnavailable or OutcomeUnknown.

    Any other exception, such as a cancellation or one from a signal handler, abandons the generator
    where it is. It must therefore hold nothing that needs cleaning up.
    """
    request, blocked = waiter.request, first.result
    poll = partial(send_acquire, store, request, WAITER_TTL_MS)
    waiter.last_poll = None if outage.is_active else first
    while (left_s := outage.until - clock.monotonic()) > 0 and not waiter.is_cancelled():
        yield waiter.plan_sleep(blocked, left_s=left_s, must_poll=outage.is_active)
        # After a failed call, the notification may come from another server with another clock.
        message, latest = waiter.wakeup.take_payload(), waiter.last_poll
        if accept_handover and message and latest is not None:
            acquired = store.accept_handover(request, message, latest)
            if acquired is not None:
                return acquired
        try:
            reply, sent_at = yield poll
        except (StoreUnavailable, OutcomeUnknown) as error:
            blocked, waiter.last_poll = outage.tolerate(error), None
            continue
        outage.end()
        result = require_active(reply, request, store)
        if isinstance(result, Granted):
            return AcquiredLease(result, sent_at)
        if monitored.deadlocked is not None:
            raise _deadlock_error(monitored.deadlocked, request)
        blocked, waiter.last_poll = result, LastPoll(result, sent_at)
    outage.raise_if_timed_out()
    return None


def _run_steps(
    steps: WaitSteps, store: LockStore, waiter: LockWaiter, wait: TimedWait
) -> AcquiredLease | None:
    result: object
    try:
        step = next(steps)
        while True:
            try:
                if callable(step):
                    poll_ms = wait.request_ms(store.deadline_ms)
                    result = limits_of(store).polls.run(step, deadline_ms=poll_ms)
                else:
                    result = waiter.wakeup.wait(step)
            except (StoreUnavailable, OutcomeUnknown) as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)
    except StopIteration as stop:
        return cast("AcquiredLease | None", stop.value)


def send_acquire(
    store: LockStore, request: LockRequest, waiter_ttl_ms: int, deadline_ms: int
) -> tuple[AcquireResult, float]:
    """Call `store.acquire()`, retrying once if the reply is lost. The call is idempotent.

    Return the reply, and the monotonic time just before the call.
    """

    def send(left_ms: int) -> AcquireResult:
        call = partial(store.acquire, request, waiter_ttl_ms=waiter_ttl_ms, deadline_ms=left_ms)
        return deadlines.run_excusing_stalls(call)

    sent_at = clock.monotonic()
    reply = retry_if_unknown(send, deadline_ms=deadline_ms)
    if isinstance(reply, Granted) and _may_have_ended(request, age_s=clock.monotonic() - sent_at):
        sent_at = clock.monotonic()
        reply = retry_if_unknown(send, deadline_ms=deadline_ms)
    return reply, sent_at


def _may_have_ended(request: LockRequest, *, age_s: float) -> bool:
    """Return whether a grant can have ended while this process was stalled before reading it."""
    if age_s < STALE_REPLY_S or request.resource.kind is ResourceKind.BARRIER:
        return False
    return age_s * 1000 >= (request.grace_ms or request.ttl_ms)


def require_active(
    result: AcquireResult, request: LockRequest, store: LockStore
) -> Granted | Blocked:
    """Return the store's reply to an acquire call if the request holds the lock or is blocked.

    Raise GrantMissed for a `RequestFinished` reply.
    """
    if isinstance(result, RequestFinished):
        raise GrantMissed(
            f"{request.resource} was granted, but the grant ended before the reply arrived. "
            "The caller does not hold the lock and must acquire it again.",
            name=request.name,
            store=store.alias,
        )
    return result


def wait_after(missed: GrantMissed, wait: TimedWait, *, was_last_try: bool) -> float | None:
    """Return how long a new request may wait after a missed grant. With 0, it is the last try."""
    if was_last_try:
        raise missed
    return None if wait.until == math.inf else max(0.0, wait.until - clock.monotonic())


def wait_span(
    store: LockStore, request: LockRequest
) -> AbstractContextManager[RecordedSpan | None]:
    """Return a tracing span for the time spent waiting for a lock, if the caller is traced."""
    if not tracing.traceparent():
        return nullcontext()
    attributes = {"concord.lock": str(request.resource), "concord.store": store.alias}
    return tracing.use_and_end(tracing.start("concord.lock.wait", attributes))


def cancel_request(
    store: LockStore,
    request: LockRequest,
    cause: BaseException | None = None,
    *,
    deadline_ms: int | None = None,
    retries: bool = True,
) -> None:
    """Remove the request from the lock's wait queue, or release the lock if it was just granted.

    `cause` is the exception that ends the wait, if any. See `handling_cancel_errors` for errors.
    """
    cancel = partial(
        limits_of(store).polls.run,
        partial(send_cancel, store, request, cause),
        deadline_ms=deadline_ms or cleanup_ms(cause),
    )
    try:
        with handling_cancel_errors(store, request, retries=retries):
            deadlines.run_cleanup(cancel)
    except BaseException as error:
        clean_up_if_interrupted(error, cancel)
        raise


def send_cancel(
    store: LockStore, request: LockRequest, cause: BaseException | None, deadline_ms: int
) -> None:
    """Call `store.release()`, retrying once if the reply is lost. The call is idempotent."""
    details = _cancel_details(request, cause)
    retry_if_unknown(
        lambda left_ms: store.release(request, details=details, deadline_ms=left_ms),
        deadline_ms=deadline_ms,
    )


def _cancel_details(request: LockRequest, cause: BaseException | None) -> dict[str, Any]:
    """Return what the event of a cancelled request says about the cause."""
    if isinstance(cause, Deadlock):
        return {"deadlock": {"cycle": cause.cycle}}
    # The caller's own limit, such as `asyncio.timeout()` or Celery's soft time limit, counts too.
    # A process that exits does not, and neither does an election's follower or a barrier's party.
    is_limit = cause is None or (
        isinstance(cause, CancelledError | Exception) and not isinstance(cause, CoordinationError)
    )
    expects_grant = request.resource.kind in (ResourceKind.LOCK, ResourceKind.SEMAPHORE)
    return {"reason": TIMED_OUT} if is_limit and expects_grant else {}


@contextmanager
def handling_cancel_errors(
    store: LockStore, request: LockRequest, *, retries: bool = True
) -> Iterator[None]:
    """Wrap code that cancels a request. After a store error, retry that in the background.

    Pass `retries=False` if the request never reached the store, so that the calls that fail during
    an outage do not pile up.
    """
    try:
        yield
    except CoordinationError as error:
        logger.warning("Could not leave the wait queue of %s: %s", request.resource, error)
        if retries:
            lifetime_ms = max(request.ttl_ms, WAITER_TTL_MS)
            lease_renewer.release_later(
                AbandonedRequest(request, store=store, lifetime_ms=lifetime_ms)
            )


def _deadlock_error(cycle: DeadlockCycle, request: LockRequest) -> Deadlock:
    """Return the `Deadlock` exception for the lock request that is aborted to break `cycle`."""
    return Deadlock(
        f"Deadlock while waiting for {request.resource}: {cycle.describe()}. This wait was "
        "aborted because it is the newest.",
        name=request.name,
        store=cycle.victim.store,
        cycle=cycle.as_json(),
    )
