"""Runs background jobs in one thread per store, and retries each job until it succeeds."""

import logging
import sys
from collections.abc import Callable

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.runtime import clock

logger = logging.getLogger(__name__)

RETRY_S = 0.5
"""The delay before a failed job is retried."""
IDLE_S = 5.0
"""How long the thread keeps running after its last job."""

Job = Callable[[], float | None]
"""A job returns None when it is done, or the number of seconds until it should run again."""


class BackgroundJobs:
    """Runs a ZooKeeper lock store's jobs in a background thread, and retries those that fail.

    Each job has a key. Scheduling a key that is already pending does nothing.
    """

    def __init__(self) -> None:
        self.reset()
        self._thread = runtime.BackgroundThread("concord-jobs", self._run, has_work=self._has_work)
        runtime.register(pause=self._pause)

    def reset(self) -> None:
        """Drop all jobs without waiting for the mutex, as a forked child must."""
        self._due: dict[object, tuple[float, Job]] = {}

    def _has_work(self) -> bool:
        return bool(self._due)

    def _pause(self) -> None:
        # the session is about to close, which makes its jobs obsolete
        if not runtime.keeps_sessions():
            with self._thread.mutex:
                self._due.clear()
                self._thread.changed.notify()

    def clear(self) -> None:
        """Drop all pending jobs."""
        with self._thread.mutex:
            self._due.clear()

    def schedule(self, key: object, job: Job, *, delay_s: float = 0.0) -> None:
        """Schedule a job, unless its key is already pending or the interpreter is shutting down."""
        if sys.is_finalizing():
            return
        with self._thread.mutex:
            if key in self._due:
                return
            self._due[key] = (clock.monotonic() + delay_s, job)
            self._thread.start()
            self._thread.changed.notify()

    def _run(self) -> None:
        while (job := self._next()) is not None:
            self._run_job(*job)

    def _next(self) -> tuple[object, Job] | None:
        """Wait for the next due job and return it, or return None after an idle period."""
        with self._thread.mutex:
            while True:
                now = clock.monotonic()
                key = min(list(self._due), key=lambda each: self._due[each][0], default=None)
                if key is not None and self._due[key][0] <= now:
                    return key, self._due.pop(key)[1]
                if key is None and runtime.pausing():
                    return None
                left_s = IDLE_S if key is None else self._due[key][0] - now
                if not self._thread.changed.wait(left_s) and not self._due:
                    return None

    def _run_job(self, key: object, job: Job) -> None:
        try:
            retry_s = job()
        except CoordinationError as error:
            logger.info("Background ZooKeeper job %s failed; will retry: %s", key, error)
            retry_s = RETRY_S
        except Exception:
            logger.exception("Background ZooKeeper job %s failed and will not be retried.", key)
            return
        if retry_s is not None:
            self.schedule(key, job, delay_s=retry_s)
