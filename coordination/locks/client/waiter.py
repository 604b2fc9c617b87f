"""Decides how long a caller that waits for a lock sleeps between two calls to the store."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from coordination.locks.client.heartbeat import Heartbeat, HeartbeatWaiter, heartbeat_of
from coordination.locks.core.types import Blocked, LockRequest
from coordination.locks.stores.protocol import LockStore

SLEEP_MAX_S = 3_600.0
"""The longest sleep, because Python's timeouts must be finite."""


def never_cancelled() -> bool:
    return False


@dataclass(slots=True, eq=False, kw_only=True)
class LockWaiter(HeartbeatWaiter):
    """A request that waits in a lock's queue."""

    heartbeat: Heartbeat

    def plan_sleep(self, blocked: Blocked, *, left_s: float, must_poll: bool = False) -> float:
        """Return how many seconds to sleep after the store replied that the lock is busy.

        `left_s` is the time until the wait times out. Normally the waiter sleeps until it is woken,
        and this method schedules a heartbeat to check the lock. Pass `must_poll` if the acquire
        call failed: the sleep is then short, because the waiter must retry that call itself.
        """
        if must_poll:
            longest_s = blocked.retry_after_ms / 1000
        else:
            self.heartbeat.schedule(self.request.resource, after_ms=blocked.retry_after_ms)
            longest_s = SLEEP_MAX_S
        return max(0.0, min(left_s, longest_s))


@contextmanager
def waiting(
    store: LockStore,
    request: LockRequest,
    *,
    waiter_ttl_ms: int,
    is_cancelled: Callable[[], bool] = never_cancelled,
) -> Iterator[LockWaiter]:
    """Yield a `LockWaiter` for a queued lock request.

    During the block, heartbeats keep the request queued, and the store's notifications wake it.
    """
    heartbeat = heartbeat_of(store, waiter_ttl_ms=waiter_ttl_ms)
    # A handover that happened before the wakeup was registered also notifies it.
    with store.wakeup(request) as wakeup:
        waiter = LockWaiter(request, wakeup, is_cancelled, heartbeat=heartbeat)
        try:
            heartbeat.add(waiter)
            wakeup.on_missed = heartbeat.send_now
            yield waiter
        finally:
            heartbeat.remove(waiter)
