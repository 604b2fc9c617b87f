"""Connects the outbox to Celery. It imports the rest only where the outbox is in use.

A worker claims any message that names a row, also without the setting. Otherwise a rolling deploy
that turns the setting on or off could run a task twice.
"""

import sys
import threading
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from celery import bootsteps, signals
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.celery_outbox.core.row_header import HEADER
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import deliveries as celery_deliveries
from coordination.connections.celery import patches as celery_patches


def is_enabled() -> bool:
    """Return whether CELERY_OUTBOX is set."""
    try:
        return bool(conf.current().celery_outbox)
    except ImproperlyConfigured:  # which the system checks report
        return False


def adopt(app: Any) -> None:
    """Send an app's tasks through the outbox, if CELERY_OUTBOX is set."""
    # Parsing the setting would cache it, although a program may change it after `django.setup()`.
    raw = getattr(settings, "COORDINATION", None)
    if isinstance(raw, Mapping) and raw.get("CELERY_OUTBOX"):
        from coordination.celery_outbox import purge_hooks
        from coordination.celery_outbox.sending import interception

        interception.install(app)
        celery_patches.after_control_purge(purge_hooks.note_purge)


def _trace(
    task: Any, tracer: Callable[..., Any], task_id: str, args: Any, kwargs: Any, request: Any = None
) -> Any:
    if not request or (HEADER not in request and not is_enabled()):
        return tracer(task_id, args, kwargs, request)
    from coordination.celery_outbox.worker import claiming

    return claiming.trace(task, lambda visible: tracer(task_id, args, kwargs, visible), request)


celery_patches.wrap_every_tracer(_trace)


class _OutboxStep(bootsteps.StartStopStep):
    """Puts the outbox's gate between a worker's consumer and its pool, once that is needed."""

    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        self._outbox: Any = None
        self._start_request = consumer.on_task_request
        consumer.on_task_request = self._submit
        consumer.concord_step = self

    def start(self, consumer: Any) -> None:
        celery_patches.wrap_own_strategies(consumer, partial(self._run_strategy, consumer))
        if self._outbox is not None or is_enabled():
            self._connect(consumer)

    def stop(self, _consumer: Any) -> None:
        if self._outbox is not None:
            self._outbox.gate.close()

    def shutdown(self, consumer: Any) -> None:
        self.stop(consumer)
        # These two send no `worker_shutdown` until the process exits.
        is_embedded = threading.current_thread() is not threading.main_thread()
        if is_embedded or celery_compat.is_terminating():
            _on_worker_shutdown(consumer.controller)

    def receive(self, consumer: Any, request: Any) -> None:
        if self._outbox is None:
            self._connect(consumer)
        self._outbox.receive(request)

    def _run_strategy(
        self, consumer: Any, handler: Callable[..., Any], message: Any, *args: Any, **kwargs: Any
    ) -> Any:
        handle = partial(handler, message, *args, **kwargs)
        if HEADER not in (message.headers or ()):
            return handle()
        if self._outbox is None:
            self._connect(consumer)
        return self._outbox.own_strategies.run(handle, message.headers)

    def _connect(self, consumer: Any) -> None:
        from coordination.celery_outbox.worker import main_process

        self._outbox = main_process.start(consumer.controller)
        self._outbox.connect(consumer, self._start_request)

    def _submit(self, request: Any) -> Any:
        if self._outbox is None:
            return self._start_request(request)
        return self._outbox.submit(request)


@signals.worker_init.connect(dispatch_uid=__name__)
def _on_worker_init(sender: Any, **_: Any) -> None:
    sender.app.steps["consumer"].add(_OutboxStep)
    if is_enabled():
        # The pool's processes inherit the import.
        from coordination.celery_outbox.worker import claiming, main_process, requests  # noqa: F401

        requests.repeat_once_tasks(sender.app)
        main_process.start(sender)


@signals.task_received.connect(dispatch_uid=__name__)
def _on_task_received(sender: Any, request: Any, **_: Any) -> None:
    expected = request.request_dict.pop(celery_deliveries.QUEUE_HEADER, None)
    if expected and celery_deliveries.may_be_from_other_queue(sender, request, expected):
        request.request_dict.pop(HEADER, None)  # a claim would drop one of the two queues' copies
    if HEADER in request.request_dict and hasattr(sender, "concord_step"):
        sender.concord_step.receive(sender, request)


@signals.worker_shutdown.connect(dispatch_uid=__name__)
def _on_worker_shutdown(sender: Any, **_: Any) -> None:
    if main_process := sys.modules.get("coordination.celery_outbox.worker.main_process"):
        main_process.stop(sender)
