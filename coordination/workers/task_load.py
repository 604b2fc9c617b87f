"""Measures how busy a task worker is, for its heartbeats."""

from dataclasses import replace

from coordination.queues.client.activity import activity
from coordination.runtime import clock
from coordination.workers.types import JOBS_MAX, ProcessStatus, RunningTask


class TaskLoad:
    """Counts the running tasks of this process, and their rate between two heartbeats."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._finished = activity.finished
        self._read_at = clock.monotonic()

    def add_to(self, status: ProcessStatus) -> ProcessStatus:
        """Return `status` with the current load."""
        running = activity.running.copy()
        finished = activity.finished
        now = clock.monotonic()
        rate = (finished - self._finished) / max(0.1, now - self._read_at)
        self._finished = finished
        self._read_at = now
        jobs = tuple(
            RunningTask(task=handler.label(delivery), ms=round((now - started_at) * 1000))
            for delivery, (handler, started_at, _pool) in list(running.items())[:JOBS_MAX]
        )
        return replace(status, slots=self._slots, busy=len(running), rate=round(rate, 1), jobs=jobs)
