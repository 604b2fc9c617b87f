"""A thread in each task worker that saves its tasks' progress, and looks for requests to stop.

It sends no statement while the worker is idle, or while its tasks are short and report nothing.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

from coordination import runtime
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.django_tasks import progress
from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.reporting import Report
from coordination.django_tasks.tables import TaskRow
from coordination.observing.polling_loop import PollIntervals, run_loop
from coordination.queues.client.attempt import HandlerAttempt
from coordination.runtime import clock
from coordination.runtime.shutdown import background_thread

INTERVAL_S: Final = 0.5
"""The dashboard polls every second, so a report reaches a page within two."""
SHORT_TASK_S: Final = 0.5
"""The watcher looks for a request to stop only once a task has run for this long."""

unwatched: Final[dict[str, HandlerAttempt]] = {}
"""The attempts that `coordination.testing` is running, by task id.

Another thread could not see the rows of a `TestCase`, so `control` reaches these directly.
"""


class TaskWatcher:
    """Connects the attempts of one worker, in threads or in child processes, with their rows."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._mutex = runtime.mutex()
        self._attempts: dict[str, HandlerAttempt] = {}
        self._saved: dict[HandlerAttempt, Report] = {}

    def running(self) -> AbstractContextManager[None]:
        """Watch in a thread, during the `with` block."""
        stop = threading.Event()
        intervals = PollIntervals(busy_s=INTERVAL_S, idle_s=INTERVAL_S, retry_s=INTERVAL_S)
        name = "Saving the progress of tasks and looking for stops"
        run = partial(run_loop, name, self.step, intervals=intervals, stop=stop)
        return background_thread(run, name="concord-task-watcher", stop=stop)

    def add(self, attempts: Iterable[HandlerAttempt]) -> None:
        """Start watching these attempts."""
        with self._mutex:
            self._attempts |= {attempt.delivery.receipt: attempt for attempt in attempts}

    def remove(self, receipts: Iterable[str]) -> None:
        """Stop watching the attempts with these receipts."""
        with self._mutex:
            for receipt in receipts:
                self._attempts.pop(receipt, None)

    def step(self) -> int:
        """Pass on new requests and reports once. Return the number of watched attempts."""
        with self._mutex:
            attempts = list(self._attempts.values())
        self._pass_on_stops(attempts)
        self._save_reports(attempts)
        return len(attempts)

    def _pass_on_stops(self, attempts: Sequence[HandlerAttempt]) -> None:
        before = clock.monotonic() - SHORT_TASK_S
        ids = {
            attempt: progress.task_id(attempt)
            for attempt in attempts
            if attempt.reserved_at <= before and attempt.interruption.error is None
        }
        if not ids:
            return
        rows = TaskRow.objects.using(self._using).filter(pk__in=ids.values())
        requests = dict(rows.exclude(stop_request=None).values_list("pk", "stop_request"))
        for attempt, id_ in ids.items():
            if id_ in requests:
                attempt.interruption.request(TaskCancelled(requests[id_]))

    def _save_reports(self, attempts: Sequence[HandlerAttempt]) -> None:
        self._saved = {each: self._saved[each] for each in attempts if each in self._saved}
        reports = {
            attempt: report
            for attempt in attempts
            if (report := attempt.report) is not None and report != self._saved.get(attempt)
        }
        if not reports:
            return
        try:
            saved = progress.save_unlocked(reports, using=self._using)
        except DATABASE_ERRORS as error:
            # On SQLite, an atomic task holds the only write lock.
            if classify(error) not in (ErrorKind.CONFLICT, ErrorKind.TIMEOUT):
                raise
        else:
            self._saved |= {attempt: reports[attempt] for attempt in saved}
