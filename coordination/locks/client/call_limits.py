"""Limits how many waiters of this process call a store at the same time.

A thousand callers may join a queue, time out or be woken together. They take turns, so that they
neither run out of connections or threads, nor delay the releases and renewals of lock holders.

A call's deadline starts again whenever the store answers a call ahead of it. Waiting for a turn
therefore fails a call only if the store is unresponsive, or if the caller's own time is up.
"""

import asyncio
import math
import threading
from collections.abc import Callable
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from coordination import runtime
from coordination.exceptions import StoreUnavailable
from coordination.locks.client.thread_pool import in_thread
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock
from coordination.runtime.semaphore import SignalSafeSemaphore

POLLS_MAX = 6
"""How many queued requests may poll a store or leave their queues at once."""
ASYNC_JOINS_MAX = 20
"""How many tasks of an event loop may send a new request at once, each in a thread of the pool."""


class CallLimit:
    """Limits concurrent calls to one lock store, from threads and from each event loop's tasks."""

    def __init__(self, alias: str, *, threads: int | None, tasks: int) -> None:
        """Set how many callers may use the store `alias` at the same time.

        `threads` is the limit for threads, or None for no limit. `tasks` is the limit for the
        asyncio tasks of each event loop.
        """
        self._alias = alias
        self._threads = None if threads is None else SignalSafeSemaphore(threads)
        self._tasks_max = tasks
        self._tasks: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        """The semaphore of each event loop that is calling the store."""
        self._answered_at = 0.0

    def run[T](self, call: Callable[[int], T], *, deadline_ms: int, until: float = math.inf) -> T:
        """Wait for a free slot under the concurrency limit, then return `call(remaining_ms)`.

        `deadline_ms` is the timeout for the wait and `call` together. Raises StoreUnavailable if it
        expires during the wait.

        So that a busy store is not mistaken for one that is down, the timeout restarts whenever the
        store answers another caller during the wait. Restarts stop at the monotonic time `until`.
        """
        turns, left_ms = self._threads, deadline_ms
        # The main thread takes no turn, because an exception from a signal handler could leak it.
        if turns is None or threading.get_ident() == threading.main_thread().ident:
            return call(left_ms)
        since = clock.monotonic()
        has_turn = turns.acquire()
        waits = not has_turn
        while not has_turn:
            has_turn = turns.acquire(timeout=self._left_ms(since, until, deadline_ms) / 1000)
        try:
            result = call(self._left_ms(since, until, deadline_ms) if waits else left_ms)
            self._answered_at = clock.monotonic()
            return result
        finally:
            turns.release()

    async def arun[T](
        self,
        call: Callable[[int], T],
        *,
        store: LockStore,
        deadline_ms: int | None = None,
        until: float = math.inf,
    ) -> T:
        """Wait until the concurrency limit allows another call, then run `call` in a thread pool.

        This is the async version of `run()`, with `store.deadline_ms` as the default timeout.
        """
        since, left_ms = clock.monotonic(), deadline_ms or store.deadline_ms
        turns = self._tasks.setdefault(
            asyncio.get_running_loop(), asyncio.Semaphore(self._tasks_max)
        )
        waits = turns.locked()
        async with turns:  # each call ahead has a deadline
            if waits:
                left_ms = self._left_ms(since, until, left_ms)
            result = await in_thread(lambda: call(left_ms), store=store)
            self._answered_at = clock.monotonic()
            return result

    def _left_ms(self, since: float, until: float, deadline_ms: int) -> int:
        starts_at = max(since, min(self._answered_at, until))
        left_ms = deadline_ms - int((clock.monotonic() - starts_at) * 1000)
        if left_ms <= 0:
            reason = "it has not answered the earlier lock calls of this process in time"
            raise StoreUnavailable(
                f"Store {self._alias!r}: nothing was sent to the store, because {reason}.",
                store=self._alias,
                reason=reason,
            )
        return left_ms


class StoreCallLimits(NamedTuple):
    """One store's concurrency limits: one for new lock requests, and one for queued requests.

    They are separate, so that new requests cannot delay a waiter that is taking a released lock.
    """

    joins: CallLimit
    """For the first call of a request."""
    polls: CallLimit
    """For the later calls of a request that waits."""


_limits: WeakKeyDictionary[LockStore, StoreCallLimits] = WeakKeyDictionary()
runtime.register(reset=_limits.clear)


def limits_of(store: LockStore) -> StoreCallLimits:
    """Return the limits on this process's concurrent calls to the lock store."""
    runtime.check_fork()
    if (limits := _limits.get(store)) is not None:
        return limits
    joins_max: int | None = getattr(store, "joins_max", None)
    joins = CallLimit(store.alias, threads=joins_max, tasks=joins_max or ASYNC_JOINS_MAX)
    polls = CallLimit(store.alias, threads=POLLS_MAX, tasks=POLLS_MAX)
    return _limits.setdefault(store, StoreCallLimits(joins, polls))
