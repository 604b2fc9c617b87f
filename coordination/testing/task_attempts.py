"""Stands in for the worker's watcher and watchdog, whose writes a `TestCase` could not share."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from coordination.django_tasks.progress import task_id
from coordination.django_tasks.watcher import unwatched
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.watchdog import timeout_error


@contextmanager
def supervised(attempt: HandlerAttempt, *, timeout_s: float | None) -> Iterator[None]:
    """Let `stop()`, `get_progress()` and a timeout reach the attempt that the block runs."""
    timers: list[threading.Timer] = []

    def cancel_timer() -> None:
        while timers:
            timers.pop().cancel()

    def restart_timer(extra_s: float) -> None:
        cancel_timer()
        if attempt.timeout_s is not None and not extra_s:  # only the task's own code is timed
            error = timeout_error(attempt)
            timers.append(threading.Timer(attempt.timeout_s, attempt.interruption.request, [error]))
            timers[-1].start()

    attempt.timeout_s = timeout_s
    attempt.use_timer(restart_timer)
    unwatched[task_id(attempt)] = attempt
    try:
        yield
    finally:
        del unwatched[task_id(attempt)]
        attempt.use_timer(None)
        cancel_timer()
