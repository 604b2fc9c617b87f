"""Keeps the state of a Celery worker from the project's code that Concord's tasks run in it."""

import os
import signal
import threading
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from django.utils import timezone, translation

from coordination.runtime.attempt_context import run_worker_job
from coordination.runtime.children import signal_actions
from coordination.runtime.shutdown import SIGNALS


def run_job[T](request: Any, job: Callable[[], T]) -> T:
    """Run a task's `job` in a context of its own. An eager task has its caller's."""
    if request.is_eager or request.called_directly:
        return job()
    confine_signal_actions()
    return run_worker_job(partial(_run_in_default_locale, job))


def confine_signal_actions() -> None:
    """Keep Celery's signal actions from the processes that tasks start.

    Call this in a task: the pool installs its handlers after `worker_process_init`.
    """
    _confine_once(os.getpid())


@cache
def _confine_once(_pid: int) -> None:
    is_main_thread = threading.current_thread() is threading.main_thread()
    for number in signal.Signals:
        handler = signal.getsignal(number)
        if str(getattr(handler, "__module__", "")).startswith(("billiard.", "celery.")):
            signal_actions.reset_in_children([number])
        elif handler is signal.SIG_IGN and number in SIGNALS and is_main_thread:
            signal_actions.ignore_in_this_process([number])


def _run_in_default_locale[T](job: Callable[[], T]) -> T:
    # In the project's own worker, one of its tasks may have left these active.
    translation.deactivate()
    timezone.deactivate()
    return job()
