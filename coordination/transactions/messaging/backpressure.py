"""Backpressure: stop resending transactions' Celery messages while the workers' queue is long.

While workers are down, the sweeper would resend the same requests every few seconds. That fills the
broker's memory, and returning workers must process the whole backlog in order, so new transactions
miss their deadlines. Skipped requests are sent once the queue is shorter.
"""

import threading
from dataclasses import dataclass, field

from coordination import runtime
from coordination.celery_support.backlog import backlog
from coordination.runtime import clock

WAITING_MAX = 100
"""Requests are not resent to a Celery queue that holds more messages than this.

That is about a second of work for a few workers.
"""
CACHE_S = 1.0
"""How long a queue length reported by the broker is cached."""


@dataclass(slots=True, weakref_slot=True)
class WorkerBacklog:
    """This process's cache of which Celery queues have a backlog of transaction messages."""

    _cache: dict[str, tuple[float, bool]] = field(default_factory=dict)
    """For each queue: when the entry expires, and whether the queue is long."""
    _mutex: threading.Lock = field(default_factory=runtime.mutex)

    def replace_mutex(self) -> None:
        """Create a new mutex after a fork or gevent's monkey-patching.

        The old mutex may be held by a thread of the parent process, or may block gevent.
        """
        self._mutex = runtime.mutex()

    def is_long(self, queue: str) -> bool:
        """Return whether the queue has more than `WAITING_MAX` messages; False if unknown."""
        runtime.check_fork()
        with self._mutex:
            expires_at, long = self._cache.get(queue, (0.0, False))
            if clock.monotonic() >= expires_at:
                waiting = backlog([queue]) or {}
                long = waiting.get(queue, 0) > WAITING_MAX
                self._cache[queue] = clock.monotonic() + CACHE_S, long
            return long


worker_backlog = WorkerBacklog()
runtime.register(reset=worker_backlog.replace_mutex)
