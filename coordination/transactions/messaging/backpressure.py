"""Backpressure: stop resending transactions' Celery messages while the workers' queue is long.

While workers are down, the sweeper would resend the same requests every few seconds. That fills the
broker's memory, and returning workers must process the whole backlog in order, so new transactions
miss their deadlines. Skipped requests are sent once the queue is shorter.

Retries of failed branches have a much lower limit, so that new work waits behind only a few.
"""

import threading
from dataclasses import dataclass, field

from coordination import runtime
from coordination.base.celery_api.backlog import backlog
from coordination.runtime import clock

WAITING_MAX = 100
"""Requests are not resent to a Celery queue that holds more messages than this.

That is about a second of work for a few workers.
"""
RETRIES_WAITING_MAX = 10
"""The same for retries, which are counted as they are sent."""
CACHE_S = 1.0
"""How long a queue length reported by the broker is cached."""
RETRIES_CACHE_S = 0.05


@dataclass(slots=True)
class _QueueLength:
    read_at: float
    waiting: int | None
    """None if there is no broker, or it did not respond."""


@dataclass(slots=True, weakref_slot=True)
class WorkerBacklog:
    """This process's cache of which Celery queues have a backlog of transaction messages."""

    _cache: dict[str, _QueueLength] = field(default_factory=dict)
    _mutex: threading.Lock = field(default_factory=runtime.mutex)

    def replace_mutex(self) -> None:
        """Create a new mutex after a fork or gevent's monkey-patching.

        The old mutex may be held by a thread of the parent process, or may block gevent.
        """
        self._mutex = runtime.mutex()

    def admits(self, queue: str, *, is_retry: bool) -> bool:
        """Return whether the queue is short enough for one more request; True if unknown."""
        runtime.check_fork()
        with self._mutex:
            length = self._length(queue, CACHE_S)
            if not is_retry or length.waiting is None:
                return (length.waiting or 0) <= WAITING_MAX
            if length.waiting >= RETRIES_WAITING_MAX:
                length = self._length(queue, RETRIES_CACHE_S)
            if length.waiting is None:
                return True
            if length.waiting >= RETRIES_WAITING_MAX:
                return False
            length.waiting += 1
            return True

    def _length(self, queue: str, max_age_s: float) -> _QueueLength:
        length = self._cache.get(queue)
        if length is None or clock.monotonic() - length.read_at >= max_age_s:
            waiting = (backlog([queue]) or {}).get(queue)
            length = self._cache[queue] = _QueueLength(clock.monotonic(), waiting)
        return length


worker_backlog = WorkerBacklog()
runtime.register(reset=worker_backlog.replace_mutex)
