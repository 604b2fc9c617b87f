"""Run background jobs in one lane per server, so that a silent server delays only its own jobs."""

import logging
import threading
from collections import defaultdict
from collections.abc import Callable
from functools import partial

from django.db import connections

from coordination import runtime
from coordination.runtime import clock, deadlines, shutdown

logger = logging.getLogger(__name__)

IDLE_S = 15.0
"""How long a lane's thread waits for another job."""

Job = Callable[[], object]
Submit = Callable[[str, str, Job], object]
"""The type of `Lanes.submit`."""


def run_now(_lane: str, _key: str, job: Job) -> None:
    """Run the job in this thread. This is the `Submit` of callers that have no lanes."""
    job()


class Lanes:
    """Queues of idempotent jobs. Each has its own daemon threads, which start on demand."""

    def __init__(self, *, threads: int = 1) -> None:
        self._threads_max = threads
        self._queued: defaultdict[str, dict[str, Job]] = defaultdict(dict)
        self._running: set[tuple[str, str]] = set()
        self._threads: dict[str, list[runtime.BackgroundThread]] = {}
        self._changed = threading.Condition()
        self._is_closed = False

    def submit(self, lane: str, key: str, job: Job) -> bool:
        """Queue `job` in place of a queued one with the same `key`, and return True.

        Drop it and return False if such a job is running.
        """
        with self._changed:
            if self._is_closed or (lane, key) in self._running:
                return False
            self._queued[lane][key] = job
            self._start_thread(lane)
            self._changed.notify_all()
            return True

    def has_work(self, lane: str) -> bool:
        """Return whether a job waits for one of the lane's threads."""
        return bool(self._queued[lane]) and not self._is_closed

    def wait_until_idle(self) -> None:
        """Block until all jobs have finished, including the jobs that they submit in turn."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._running or any(self._queued.values())))

    def close(self) -> None:
        """Discard the queued jobs, and wait at most `shutdown.DRAIN_S` for the running ones."""
        until = deadlines.cap(clock.monotonic() + shutdown.DRAIN_S)
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        for threads in self._threads.values():
            for thread in threads:
                thread.join(until - clock.monotonic())

    def _start_thread(self, lane: str) -> None:
        """Start one more of the lane's threads, unless all are running."""
        if lane not in self._threads:
            serve = partial(self._serve, lane)
            has_work = partial(self.has_work, lane)
            self._threads[lane] = [
                runtime.BackgroundThread(lane, serve, has_work=has_work, joined=False)
                for _ in range(self._threads_max)
            ]
        for thread in self._threads[lane]:
            if not thread.is_running:
                thread.start()
                return

    def _serve(self, lane: str) -> None:
        while (taken := self._take(lane)) is not None:
            key, job = taken
            try:
                job()
            except BaseException:  # a participant's SystemExit must not end the lane
                logger.exception("Could not run %s in the lane %r; will retry.", key, lane)
            with self._changed:
                self._running.remove((lane, key))
                self._changed.notify_all()
        connections.close_all()

    def _take(self, lane: str) -> tuple[str, Job] | None:
        """Wait for the lane's oldest job. Return None if this thread must end."""
        with self._changed:
            queued = self._queued[lane]
            self._changed.wait_for(lambda: queued or self._is_closed, IDLE_S)
            if self._is_closed or not queued:
                return None
            key = next(iter(queued))
            self._running.add((lane, key))
            return key, queued.pop(key)
