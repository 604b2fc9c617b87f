"""Runs a Celery worker for some of Concord's queues in this process."""

import gc
import logging
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from importlib import import_module
from typing import Any, Final

from celery import current_app
from celery.signals import (
    celeryd_after_setup,
    setup_logging,
    worker_process_init,
    worker_process_shutdown,
    worker_ready,
)

from coordination import conf, registry
from coordination.base.celery_api import application
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.base.celery_api.worker_jobs import confine_signal_actions
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import control as celery_control
from coordination.connections.celery import patches as celery_patches
from coordination.runtime import upcalls
from coordination.runtime.attempt_context import run_attempt
from coordination.runtime.children import log_handlers, start_method, telemetry
from coordination.workers.celery import broker_liveness, connection_reuse
from coordination.workers.celery.standby import HANDOVER_S, WorkerStandby
from coordination.workers.celery.standby_board import StandbyBoard
from coordination.workers.heartbeats.types import WaitingWorker

_OWN_SUFFIXES: Final = ("prepare", "finish", "decide", "call")
_DEFAULTS: Final = {
    "broker_connection_retry_on_startup": True,
    "broker_connection_max_retries": None,
    # A prefetched message would wait behind a blocked participant while other workers are idle.
    "worker_prefetch_multiplier": 1,
    "worker_cancel_long_running_tasks_on_connection_loss": True,
}
_STORE_PACKAGES: Final = (
    "coordination.counters.stores",
    "coordination.locks.stores",
    "coordination.queues.stores",
)


def import_tasks() -> None:
    """Import the project's task modules, as a starting worker does."""
    # The management command has run the system checks, or was told to skip them.
    os.environ["CELERY_SKIP_CHECKS"] = "true"
    current_app.loader.import_default_modules()


def find_projects_app() -> None:
    """Import the project's task modules if it has no Celery app yet, because one may create it."""
    if application.has_broker() and not application.project_has_app():
        import_tasks()


def preload(task_module: str) -> None:
    """Import the modules of Concord and Celery that every worker needs, before several fork."""
    for name in ("apps.worker", "concurrency.prefork", "worker.components", "worker.consumer"):
        import_module(f"celery.{name}")
    import_module(task_module)
    _import_stores()


def preload_transport() -> None:
    """Import the broker's client library, which every role needs, before several fork."""
    with suppress(Exception):  # a bad broker URL must stop only the workers, which report it
        current_app.connection_for_read().get_transport_cls()


def project_has_tasks() -> bool:
    """Return whether any imported Celery task belongs to neither Concord nor Celery."""
    return any(not name.startswith((TASK_PREFIX, "celery.")) for name in current_app.tasks)


def run_celery_worker(
    queues: Sequence[str],
    *,
    task_module: str,
    hostname: str,
    concurrency: int,
    log_level: str,
    on_demand: bool,
) -> int:
    """Consume the queues until SIGTERM or SIGINT, and return the worker's exit status.

    `task_module` is the dotted path of Concord's own tasks.
    With `on_demand`, the worker and its pool start only when the first task arrives.
    """
    import_tasks()  # a task module may be what creates the project's app
    app: Any = current_app
    application.set_defaults(app, _DEFAULTS)
    for name in queues:
        if not app.amqp.queues.create_missing and name not in app.amqp.queues:
            app.amqp.queues.add(app.amqp.queues.new_missing(name))
    consume = partial(_consume, app, queues, task_module, hostname, concurrency, log_level)
    waiting = WaitingWorker(name=hostname, queues=tuple(queues), slots=concurrency)
    if not on_demand:
        if (inherited := StandbyBoard.inherited()) is not None:
            _take_over_when_ready(inherited, hostname)
        return consume()
    with closing(StandbyBoard.create([waiting])) as board:
        standby = WorkerStandby(app, board)
        status = 0
        if standby.wait_for_task():
            _take_over_when_ready(board, hostname)
            status = consume()
        if status == 0:
            standby.deregister()  # the worker does so only if it ever became ready
    return status


def _take_over_when_ready(board: StandbyBoard, hostname: str) -> None:
    """Relieve the standby, and apply the revocations that it collected, before the first task."""
    (waiting,) = [worker for worker in board.workers if worker.name == hostname]
    applied = 0

    def apply_revocations() -> None:
        nonlocal applied
        for revocation in board.revocations()[applied:]:
            celery_control.apply_revocation(revocation)
            applied += 1

    def on_ready(sender: Any, **_: Any) -> None:
        board.release(waiting)
        apply_revocations()
        sender.timer.call_after(HANDOVER_S, apply_revocations)

    worker_ready.connect(on_ready, weak=False)


def _is_roll_call_for_others(consumer: Any, command: Any) -> bool:
    """Return whether a reply would make this worker look like one that runs the project's tasks."""
    own = {f"{conf.current().node}.{suffix}" for suffix in _OWN_SUFFIXES}
    own.discard(consumer.app.conf.task_default_queue)
    queues = consumer.task_consumer.queues if consumer.task_consumer else ()  # None in an outage
    consumed = {queue.name for queue in queues}
    return consumed <= own and celery_control.is_roll_call(command)


def _consume(
    app: Any,
    queues: Sequence[str],
    task_module: str,
    hostname: str,
    concurrency: int,
    log_level: str,
) -> int:
    from coordination.workers.celery import spawned_pool

    _choose_logging()
    worker_ready.connect(_announce_ready)
    worker = app.Worker(
        hostname=hostname,
        queues=list(queues),
        concurrency=concurrency,
        include=[task_module],
        loglevel=log_level,
        quiet=True,
        without_gossip=True,
        without_mingle=True,
        without_heartbeat=True,
    )
    broker_liveness.shorten_timeouts(worker)  # also if it serves only the project's queues
    if application.project_has_app():
        is_ignored = partial(_is_roll_call_for_others, worker.consumer)
        celery_patches.ignore_control_commands(worker.consumer, is_ignored)
    if worker.pool_cls.__module__ == "celery.concurrency.prefork":
        if start_method.may_fork():
            _hook_pool_processes(app)
        else:
            spawned_pool.install(worker.app, partial(_load_app_in_pool_process, task_module))
    gc.freeze()  # keeps the pages shared with the processes of the pool
    worker.start()
    return int(worker.exitcode or 0)


def _load_app_in_pool_process(task_module: str) -> Any:
    """Prepare a new interpreter as the worker has prepared itself, and return the Celery app."""
    application.import_projects_app()
    import_tasks()
    import_module(task_module)
    _import_stores()
    _choose_logging()
    proxy: Any = current_app
    app = proxy._get_current_object()
    connection_reuse.install(app)
    _hook_pool_processes(app)
    return app


def _hook_pool_processes(app: Any) -> None:
    """Give the pool's processes their logging, and each task a clean context.

    Call this before the worker starts.
    """
    listeners = log_handlers.running_listeners()

    def set_up(**_: Any) -> None:
        for task in app.tasks.values():
            # The tracer includes Celery's signals, whose receivers must share the task's context.
            celery_patches.wrap_tracer(task, _trace_in_clean_context)
        telemetry.restart()
        log_handlers.restart(listeners)

    worker_process_init.connect(set_up, weak=False)
    worker_process_shutdown.connect(_flush_logs_and_telemetry)


def _trace_in_clean_context(tracer: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    confine_signal_actions()
    return run_attempt(partial(tracer, *args, **kwargs))


def _flush_logs_and_telemetry(**_: Any) -> None:
    log_handlers.drain_listeners()
    telemetry.flush()


def _choose_logging() -> None:
    if not application.project_has_app() and logging.getLogger().handlers:
        setup_logging.connect(_keep_django_logging)


@worker_ready.connect
def wake_up_every_second(sender: Any, **_: Any) -> None:
    """Wake a Celery worker's event loop every second, so that an idle worker notices signals.

    On RabbitMQ it would otherwise block for up to 10 seconds waiting for a message.
    """
    if getattr(sender, "hub", None) is not None:
        celery_compat.call_repeatedly(sender, 1.0, lambda: None)


@celeryd_after_setup.connect(dispatch_uid=__name__)
def _import_stores(**_: Any) -> None:
    """Import the configured stores as a worker starts, because a task's deadline runs already."""
    upcalls.load_builtin_participants()
    for store in conf.current().stores.values():
        technology = registry.technology_of(store)
        for package in _STORE_PACKAGES:
            with suppress(ImportError):  # there is no such store, or its library is not installed
                import_module(f"{package}.{technology}.store")


def _announce_ready(**_: Any) -> None:
    """Print "ready for tasks" once the worker has started, which can take several seconds."""
    # Celery redirects `sys.stdout` to its logger, whose level may hide the line.
    print("ready for tasks", file=sys.__stdout__, flush=True)


def _keep_django_logging(**_: Any) -> None:
    """Receive Celery's `setup_logging` signal and do nothing.

    Without a receiver for that signal, Celery would replace the handlers of Django's `LOGGING`
    setting.
    """
