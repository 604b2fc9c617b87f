"""Gives the processes of Concord's Celery workers their logging, and each task a clean context."""

from collections.abc import Callable
from functools import partial
from typing import Any

from celery.signals import worker_process_init, worker_process_shutdown

from coordination.celery_support.worker_jobs import confine_signal_actions
from coordination.connections import celery_patches
from coordination.runtime.attempt_context import run_attempt
from coordination.runtime.children import log_handlers, telemetry


def install(app: Any) -> None:
    """Connect to the start and stop of the pool's processes. Call this before the worker starts."""
    listeners = log_handlers.running_listeners()

    def set_up(**_: Any) -> None:
        for task in app.tasks.values():
            # The tracer includes Celery's signals, whose receivers must share the task's context.
            celery_patches.wrap_tracer(task, _trace)
        telemetry.restart()
        log_handlers.restart(listeners)

    worker_process_init.connect(set_up, weak=False)
    worker_process_shutdown.connect(_flush)


def _trace(tracer: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    confine_signal_actions()
    return run_attempt(partial(tracer, *args, **kwargs))


def _flush(**_: Any) -> None:
    log_handlers.drain_listeners()
    telemetry.flush()
