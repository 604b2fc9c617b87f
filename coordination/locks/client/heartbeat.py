"""The background thread that keeps this process's waiters in their queues, in one call per store.

A waiter sleeps until it is notified. The heartbeat covers what no notification reports: it has the
store remove expired holders, and wakes a waiter whose notification was lost or whose request the
store no longer has. It runs once a second, and also when a lease that blocks a waiter expires.
"""

import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from weakref import WeakValueDictionary

from coordination import runtime
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.locks.client.outages import OutageTracker
from coordination.locks.core.types import Blocked, LastPoll, LockRequest, Resource, WaitersReply
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

logger = logging.getLogger(__name__)

INTERVAL_S = 1.0
"""The time between two heartbeats.

It is shorter than the time in which a waiter must accept a released lock, so a waiter that misses
the notification still gets the lock.
"""
MIN_INTERVAL_S = 0.025
"""The least time between two heartbeats, so that leases that expire together share one."""
EXPIRY_MARGIN_S = 0.01
"""How long after a lease's expiry the store is called, so that it sees the lease as expired."""
IDLE_S = 5.0
"""How long the thread keeps running after the last waiter has left."""


@dataclass(slots=True, eq=False)
class HeartbeatWaiter:
    """A waiting lock request that the heartbeat thread keeps queued, and its latest status."""

    request: LockRequest
    wakeup: Wakeup
    is_cancelled: Callable[[], bool]
    last_poll: LastPoll | None = None
    """The latest heartbeat or poll that found the request waiting. None after one that failed."""


@dataclass(slots=True)
class _ResourceWaiters:
    """This process's waiters for one resource."""

    resource: Resource
    outage: OutageTracker
    waiters: set[HeartbeatWaiter] = field(default_factory=set)
    due_at: float = math.inf
    """When the resource needs a heartbeat, if that is before the regular one."""


_DueWaiters = tuple[_ResourceWaiters, list[HeartbeatWaiter]]
"""A resource, and the waiters that it had when its heartbeat became due."""


class Heartbeat:
    """Calls one lock store periodically to keep this process's waiters in their queues.

    Get an instance from `heartbeat_of()`.
    """

    def __init__(self, store: LockStore, *, waiter_ttl_ms: int) -> None:
        self._store = store
        self._waiter_ttl_ms = waiter_ttl_ms
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-heartbeat", self._run, has_work=self._has_work
        )
        runtime.register(after_fork=self._reset)

    def _reset(self) -> None:
        self._resources: dict[Resource, _ResourceWaiters] = {}
        self._all_due_at = 0.0
        """When the next regular heartbeat, which covers every resource, is due."""
        self._sleeps_until = self._sent_at = 0.0

    def _has_work(self) -> bool:
        return bool(self._resources)

    def add(self, waiter: HeartbeatWaiter) -> None:
        """Include the waiter in the heartbeats until `remove()` is called."""
        runtime.check_fork()
        resource = waiter.request.resource
        with self._thread.mutex:
            if not self._thread.is_running:
                self._all_due_at = clock.monotonic() + INTERVAL_S
                self._thread.start()
            if (group := self._resources.get(resource)) is None:
                outage = OutageTracker(resource, until=math.inf)
                group = self._resources[resource] = _ResourceWaiters(resource, outage)
            group.waiters.add(waiter)

    def remove(self, waiter: HeartbeatWaiter) -> None:
        """Stop the heartbeats of the waiter. Does nothing if it was not added."""
        resource = waiter.request.resource
        with self._thread.mutex:
            if (group := self._resources.get(resource)) is not None:
                group.waiters.discard(waiter)
                if not group.waiters:
                    del self._resources[resource]

    def schedule(self, resource: Resource, *, after_ms: int) -> None:
        """Schedule a heartbeat for the resource's waiters in `after_ms`, unless one is due sooner.

        The delay is lengthened by `EXPIRY_MARGIN_S`. If the holder's lease runs out in `after_ms`,
        the heartbeat thus arrives just after the expiry rather than just before it.
        """
        due_at = clock.monotonic() + after_ms / 1000 + EXPIRY_MARGIN_S
        with self._thread.mutex:
            if (group := self._resources.get(resource)) is not None:
                group.due_at = min(group.due_at, due_at)
                self._wake_by(due_at)

    def send_now(self) -> None:
        """Send a heartbeat for all waiters at once, because notifications may have been lost."""
        with self._thread.mutex:
            self._all_due_at = 0.0
            self._wake_by(0.0)

    def _wake_by(self, due_at: float) -> None:
        if due_at < self._sleeps_until:
            self._thread.changed.notify()  # first, in case a signal handler raises in between
            self._sleeps_until = due_at

    def _run(self) -> None:
        while (due := self._await_due()) is not None:
            try:
                self._send(due)
            except Exception:  # without this thread, the waiters would sleep until they time out
                logger.exception("The heartbeat of lock waiters failed; they will poll instead.")
                for _, waiters in due:
                    for waiter in waiters:
                        waiter.wakeup.notify()

    def _await_due(self) -> list[_DueWaiters] | None:
        """Block until a heartbeat is due and return its waiters, or None if the thread must end."""
        needed_at = clock.monotonic()
        with self._thread.mutex:
            while not self._thread.should_stop():
                now, groups = clock.monotonic(), list(self._resources.values())
                if groups:
                    needed_at = now
                elif now - needed_at > IDLE_S:
                    break
                due_at = min([self._all_due_at, *(each.due_at for each in groups)])
                self._sleeps_until = max(due_at, self._sent_at + MIN_INTERVAL_S)
                if now < self._sleeps_until:
                    self._thread.changed.wait(self._sleeps_until - now)
                elif due := self._take_due(groups, now):
                    self._sent_at = now
                    return due
            return None

    def _take_due(self, groups: list[_ResourceWaiters], now: float) -> list[_DueWaiters]:
        if now >= self._all_due_at:
            self._all_due_at = now + INTERVAL_S
        else:
            groups = [each for each in groups if now >= each.due_at]
        for group in groups:
            group.due_at = math.inf
        return [(group, list(group.waiters)) for group in groups]

    def _send(self, due: list[_DueWaiters]) -> None:
        ids = {group.resource: [each.request.id for each in waiters] for group, waiters in due}
        sent_at = clock.monotonic()
        replies: Sequence[WaitersReply | CoordinationError]
        try:
            replies = self._store.heartbeat(ids, waiter_ttl_ms=self._waiter_ttl_ms)
        except CoordinationError as error:
            replies = [error] * len(due)
        for (group, waiters), reply in zip(due, replies, strict=True):
            if isinstance(reply, WaitersReply):
                group.outage.end()
                retry_ms = _handle_reply(waiters, reply, sent_at=sent_at)
            else:
                retry_ms = _handle_error(waiters, reply, group.outage)
            if retry_ms < INTERVAL_S * 1000:
                self.schedule(group.resource, after_ms=retry_ms)


def _handle_reply(waiters: list[HeartbeatWaiter], reply: WaitersReply, *, sent_at: float) -> int:
    """Wake the waiters that were handed the lock, are no longer queued, or were cancelled.

    Return the milliseconds until the next heartbeat is due.
    """
    for waiter in waiters:
        if waiter.request.id in reply.to_wake or waiter.is_cancelled():
            waiter.wakeup.notify()
        else:
            waiter.last_poll = _last_poll(reply.now_us, sent_at)
    return reply.retry_after_ms


@lru_cache(maxsize=32)  # the resources of one heartbeat share a few timestamps
def _last_poll(now_us: int, sent_at: float) -> LastPoll:
    return LastPoll(Blocked(position=1, retry_after_ms=0, now_us=now_us), sent_at)


def _handle_error(
    waiters: list[HeartbeatWaiter], error: CoordinationError, outage: OutageTracker
) -> int:
    """Handle a failed heartbeat, and return the milliseconds until it should be retried.

    During an outage of the store, only cancelled waiters are woken.
    """
    if not isinstance(error, StoreUnavailable | OutcomeUnknown):
        for waiter in waiters:
            waiter.wakeup.notify()  # its own poll raises the error
        return int(INTERVAL_S * 1000)
    for waiter in waiters:
        waiter.last_poll = None
        if waiter.is_cancelled():
            waiter.wakeup.notify()
    return outage.tolerate(error).retry_after_ms


_heartbeats: WeakValueDictionary[tuple[LockStore, int], Heartbeat] = WeakValueDictionary()
"""The heartbeats in use. Each is kept alive by its thread."""


def heartbeat_of(store: LockStore, *, waiter_ttl_ms: int) -> Heartbeat:
    """Return this process's shared `Heartbeat` for `store` and `waiter_ttl_ms`."""
    key = (store, waiter_ttl_ms)
    return _heartbeats.get(key) or _heartbeats.setdefault(
        key, Heartbeat(store, waiter_ttl_ms=waiter_ttl_ms)
    )
