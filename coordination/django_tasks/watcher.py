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
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.django_tasks import progress, stop_requests
from coordination.django_tasks.core.stop_rules import PendingStop, StopAction, stop_action
from coordination.django_tasks.errors import TaskCancelled, TaskInterrupted
from coordination.queues.client import exactly_once
from coordination.queues.client.attempt import HandlerAttempt, Report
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
        self._inboxes: dict[str, str | None] = {}
        """The database of each queue's atomic tasks."""
        self._saved: dict[HandlerAttempt, Report] = {}
        self._pending_since: dict[HandlerAttempt, float] = {}
        """When the watcher first saw each uncommitted stop."""

    def running(self) -> AbstractContextManager[None]:
        """Watch in a thread, during the `with` block."""
        stop = threading.Event()
        intervals = PollIntervals(busy_s=INTERVAL_S, idle_s=INTERVAL_S, retry_s=INTERVAL_S)
        name = "Saving the progress of tasks and looking for stops"
        run = partial(run_loop, name, self.step, intervals=intervals, stop=stop)
        return background_thread(run, name="concord-task-watcher", stop=stop)

    def add(self, attempts: Iterable[HandlerAttempt], *, atomic: str | None) -> None:
        """Start watching these attempts, which run in transactions on the database `atomic`."""
        with self._mutex:
            for attempt in attempts:
                self._attempts[attempt.delivery.receipt] = attempt
                self._inboxes[attempt.delivery.queue.name] = atomic

    def remove(self, receipts: Iterable[str]) -> None:
        """Stop watching the attempts with these receipts."""
        with self._mutex:
            for receipt in receipts:
                self._attempts.pop(receipt, None)

    def interrupt_all(self) -> None:
        """Raise `TaskInterrupted` in the running tasks, because the worker will soon be killed."""
        with self._mutex:
            attempts = list(self._attempts.values())
        for attempt in attempts:
            attempt.interruption.request(TaskInterrupted("The task's worker is shutting down."))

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
            if attempt.reserved_at <= before
        }
        requests = stop_requests.read(ids.values(), using=self._using) if ids else {}
        now = clock.monotonic()
        pending_since = {}
        for attempt, id_ in ids.items():
            request = requests.get(id_)
            if isinstance(request, PendingStop):
                since = pending_since[attempt] = self._pending_since.get(attempt, now)
                self._apply_pending_stop(attempt, request, pending_s=now - since)
            elif request is not None:
                attempt.interruption.request(TaskCancelled(request))
        self._pending_since = pending_since

    def _apply_pending_stop(
        self, attempt: HandlerAttempt, stop: PendingStop, *, pending_s: float
    ) -> None:
        inbox = self._inboxes[attempt.delivery.queue.name]
        action = stop_action(stop, pending_s=pending_s, is_atomic=inbox is not None)
        if action is StopAction.WAIT:
            return
        error = TaskCancelled("stop() was called in a transaction that is still open.")
        error.is_provisional = True
        attempt.interruption.request(error)
        if action is StopAction.END_TRANSACTION and inbox is not None:
            exactly_once.end_attempt(attempt.delivery, using=inbox)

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
