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
        """Return how long to sleep on `wakeup` after the store's reply `blocked`.

        `left_s` is the time until the wait times out. Pass `must_poll` after a call that failed,
        because the heartbeat does not repeat that call.
        """
        if must_poll:
            longest_s = blocked.retry_after_ms / 1000
        else:
            self.heartbeat.schedule(self.request.resource, after_ms=blocked.retry_after_ms)
            longest_s = SLEEP_MAX_S
        return max(0.0, min(left_s, longest_s))

    def raise_if_failed(self) -> None:
        """Raise the store's error if the heartbeat has failed for longer than a waiter retries."""
        if self.error is not None:
            raise self.error


@contextmanager
def waiting(
    store: LockStore,
    request: LockRequest,
    *,
    waiter_ttl_ms: int,
    is_cancelled: Callable[[], bool] = never_cancelled,
) -> Iterator[LockWaiter]:
    """Yield a waiter that receives the request's notifications and heartbeats during the block."""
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
