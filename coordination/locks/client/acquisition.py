"""Acquires a lock from a thread: joins the store's wait queue and blocks until it is granted.

A waiter is normally woken by a notification. Notifications can be lost and holders can die, so the
waiter also polls: when the current lease expires, and often enough to keep its queue position. A
waiter keeps retrying through a short store outage. A new request during an outage fails at once.
"""

import logging
import math
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace

from coordination.connections import tracing
from coordination.connections.tracing import RecordedSpan
from coordination.exceptions import (
    CoordinationError,
    Deadlock,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client.deadlock_detector import deadlock_detector
from coordination.locks.core.deadlocks import DeadlockCycle
from coordination.locks.core.types import (
    AcquiredLease,
    AcquireResult,
    Blocked,
    Granted,
    LastPoll,
    LockRequest,
    RequestFinished,
    Resource,
)
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock
from coordination.runtime.retry import retry_if_unknown

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 1.2
"""How often a caller that is waiting for a lock polls the store if no notification arrives.

A waiter that is offered a released lock must accept it within a time limit. This interval is
shorter than that limit, so a waiter that misses the notification still gets the lock.
"""
WAITER_TTL_MS = 8_000
"""How long the store keeps a waiter's queue position without a poll."""
CANCEL_DEADLINE_MS = 250
"""The deadline for the call that removes a cancelled request from the lock's wait queue.

It is short because an abandoned queue entry expires anyway.
"""
EXPIRY_MARGIN_S = 0.01
"""How long after a lease's expiry the waiter polls, so that the store sees it as expired."""
MAX_OUTAGE_S = 30.0
"""How long a waiter retries through an outage such as a restart, even with `wait=None`."""
OUTAGE_POLL_MS = 250
"""How often a waiter polls during an outage."""


def never_cancelled() -> bool:
    return False


def acquire(
    store: LockStore,
    request: LockRequest,
    *,
    wait_s: float | None,
    is_cancelled: Callable[[], bool] = never_cancelled,
    auto_renew: bool = False,
) -> AcquiredLease | None:
    """Acquire the lock and return its lease, or None if it is still busy after `wait_s`.

    `wait_s=None` waits forever and 0 does not wait. `is_cancelled` is checked on every poll.

    When the store passes a released lock to a waiter, the waiter must confirm that it takes the
    lock. With `auto_renew`, this function may return without waiting for the reply to that
    confirmation, because the lease renewal thread reads the reply later.

    If the store fails, a new request raises StoreUnavailable or OutcomeUnknown at once. A request
    that is already queued first retries for as long as `OutageTracker` allows.
    """
    if sys.is_finalizing():
        wait_s = 0  # no thread could wake the waiter, and starting one would hang
    until = math.inf if wait_s is None else clock.monotonic() + wait_s
    outage = None
    sent_at = clock.monotonic()
    try:
        try:
            reply = send_acquire(store, request, waiter_ttl_ms=WAITER_TTL_MS if wait_s != 0 else 0)
        except OutcomeUnknown as error:
            outage = OutageTracker(request.resource, until=until)
            reply = outage.first_reply_lost(error, store, sent_at=sent_at)
        result = require_active(reply, request, store)
        if isinstance(result, Granted):
            return AcquiredLease(result, sent_at)
        if result.position is None:
            return None
        outage = outage or OutageTracker(request.resource, until=until)
        with wait_span(store, request):
            return _wait(
                store,
                request,
                LastPoll(result, sent_at),
                outage,
                until=until,
                is_cancelled=is_cancelled,
                auto_renew=auto_renew,
            )
    except InvalidArgument:
        raise  # the store rejected the request, so there is nothing to cancel
    except BaseException as error:
        # The caller is leaving, so the lock must not be granted to this request later.
        cancel_request(store, request, error)
        raise


def _wait(
    store: LockStore,
    request: LockRequest,
    last_poll: LastPoll,
    outage: "OutageTracker",
    *,
    until: float,
    is_cancelled: Callable[[], bool],
    auto_renew: bool,
) -> AcquiredLease | None:
    # A handover that happened before the wakeup was registered also notifies it.
    with store.wakeup(request) as wakeup, deadlock_detector.monitor(request, wakeup) as waiter:
        while clock.monotonic() < until and not is_cancelled():
            wakeup.wait(poll_delay_s(last_poll.result, until=until))
            # After an outage the notification may come from another server with another clock.
            if auto_renew and not outage.is_active and (message := wakeup.take_payload()):
                acquired = store.accept_handover(request, message, last_poll)
                if acquired is not None:
                    return acquired
            sent_at = clock.monotonic()
            try:
                reply = send_acquire(store, request, waiter_ttl_ms=WAITER_TTL_MS)
            except (StoreUnavailable, OutcomeUnknown) as error:
                last_poll = last_poll._replace(result=outage.tolerate(error, last_poll.result))
                continue
            outage.end()
            result = require_active(reply, request, store)
            if isinstance(result, Granted):
                return AcquiredLease(result, sent_at)
            if waiter.deadlocked is not None:
                raise deadlock_error(waiter.deadlocked, request)
            last_poll = LastPoll(result, sent_at)
    outage.raise_if_timed_out()
    cancel_request(store, request)
    return None


class OutageTracker:
    """Decides how long one waiter keeps retrying while its store is unreachable."""

    def __init__(self, resource: Resource, *, until: float) -> None:
        """Start tracking store outages during one wait for the lock `resource`.

        `until` is the monotonic time at which the wait times out.
        """
        self._resource = resource
        self._until = until
        self._error: CoordinationError | None = None
        self._retry_until = until

    @property
    def is_active(self) -> bool:
        """Whether the most recent call to the store failed."""
        return self._error is not None

    def tolerate(self, error: CoordinationError, last_result: Blocked) -> Blocked:
        """Handle a failed poll of the store: keep waiting, or raise `error` if time has run out.

        To keep the caller waiting, return the store's last reply, `last_result`, with a short retry
        delay.
        """
        now = clock.monotonic()
        if self._error is None:
            self._retry_until = min(self._until, now + MAX_OUTAGE_S)
            logger.warning(
                "The store of %s is unreachable; still waiting: %s", self._resource, error
            )
        self._error = error
        if now >= self._retry_until:
            raise error
        return replace(last_result, retry_after_ms=OUTAGE_POLL_MS)

    def first_reply_lost(
        self, error: OutcomeUnknown, store: LockStore, *, sent_at: float
    ) -> Blocked:
        """Decide whether to keep waiting after the reply to the first acquire call was lost.

        A quick failure means a broken connection, and the store may already have queued the
        request. Return a `Blocked` result in that case, so that the caller keeps polling.

        Raise `error` if the wait has timed out, or if the call used at least half of the store's
        deadline. Such a store is unresponsive, and the caller must learn that within the deadline.
        """
        now = clock.monotonic()
        if now >= self._until or now - sent_at >= store.deadline_ms / 1000 / 2:
            raise error
        return self.tolerate(error, Blocked(position=1, retry_after_ms=0))

    def raise_if_timed_out(self) -> None:
        """Raise the store's last error if the wait timed out during an outage.

        Reporting the lock as busy would be wrong, because its state is unknown.
        """
        if self._error is not None and clock.monotonic() >= self._until:
            raise self._error

    def end(self) -> None:
        """Mark the outage as over, because the store has responded again."""
        self._error = None


def poll_delay_s(result: Blocked, *, until: float) -> float:
    """Return how long a waiter may sleep before it polls the store again."""
    lease_left_s = result.retry_after_ms / 1000 + EXPIRY_MARGIN_S
    return max(0.0, min(until - clock.monotonic(), lease_left_s, POLL_INTERVAL_S))


def send_acquire(store: LockStore, request: LockRequest, *, waiter_ttl_ms: int) -> AcquireResult:
    """Call `store.acquire()`, retrying once if the reply is lost. The call is idempotent."""
    return retry_if_unknown(
        lambda deadline_ms: store.acquire(
            request, waiter_ttl_ms=waiter_ttl_ms, deadline_ms=deadline_ms
        ),
        deadline_ms=store.deadline_ms,
    )


def require_active(
    result: AcquireResult, request: LockRequest, store: LockStore
) -> Granted | Blocked:
    """Return the store's reply to an acquire call if the request holds the lock or is blocked.

    Raise OutcomeUnknown for a `RequestFinished` reply: the lock was granted, but the grant ended
    before the reply arrived.
    """
    if isinstance(result, RequestFinished):
        raise OutcomeUnknown(
            f"{request.resource} was granted, but the grant ended before the reply arrived. "
            "The caller does not hold the lock and must acquire it again.",
            name=request.name,
            store=store.alias,
        )
    return result


def wait_span(
    store: LockStore, request: LockRequest
) -> AbstractContextManager[RecordedSpan | None]:
    """Return a tracing span for the wait, if the caller is being traced."""
    if not tracing.traceparent():
        return nullcontext()
    attributes = {"concord.lock": str(request.resource), "concord.store": store.alias}
    return tracing.use_and_end(tracing.start("concord.lock.wait", attributes))


def cancel_request(
    store: LockStore, request: LockRequest, cause: BaseException | None = None
) -> None:
    """Remove the request from the lock's wait queue, or release the lock if it was just granted.

    Store errors are logged, not raised.
    """
    details = {"deadlock": {"cycle": cause.cycle}} if isinstance(cause, Deadlock) else {}
    try:
        store.release(request, details=details, deadline_ms=CANCEL_DEADLINE_MS)
    except CoordinationError as error:
        logger.warning(
            "Could not leave the wait queue of %s; the queued request will expire: %s",
            request.resource,
            error,
        )


def deadlock_error(cycle: DeadlockCycle, request: LockRequest) -> Deadlock:
    """Return the exception that the victim of a deadlock raises."""
    return Deadlock(
        f"Deadlock while waiting for {request.resource}: {cycle.describe()}. This wait was "
        "aborted because it is the newest.",
        name=request.name,
        store=cycle.victim.store,
        cycle=cycle.as_json(),
    )
