"""Connects the outbox to Celery. It imports the rest only where the outbox is in use.

A worker claims any message that names a row, also without the setting. Otherwise a rolling deploy
that turns the setting on or off could run a task twice.
"""

from collections.abc import Callable, Mapping
from typing import Any

from celery import signals
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.celery_outbox.core.row_header import HEADER
from coordination.connections import celery_patches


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
        from coordination.celery_outbox.sending import interception

        interception.install(app)


def _trace(
    task: Any, tracer: Callable[..., Any], task_id: str, args: Any, kwargs: Any, request: Any = None
) -> Any:
    if not request or (HEADER not in request and not is_enabled()):
        return tracer(task_id, args, kwargs, request)
    from coordination.celery_outbox.worker import claiming

    return claiming.trace(task, lambda visible: tracer(task_id, args, kwargs, visible), request)


celery_patches.wrap_every_tracer(_trace)


@signals.worker_init.connect(dispatch_uid=__name__)
def _on_worker_init(sender: Any, **_: Any) -> None:
    if is_enabled():
        # The pool's processes inherit the import.
        from coordination.celery_outbox.worker import claiming, main_process  # noqa: F401

        main_process.repeat_once_tasks(sender.app)


@signals.worker_ready.connect(dispatch_uid=__name__)
def _on_worker_ready(sender: Any, **_: Any) -> None:
    if is_enabled():
        from coordination.celery_outbox.worker import main_process

        main_process.start(sender)


@signals.task_received.connect(dispatch_uid=__name__)
def _on_task_received(sender: Any, request: Any, **_: Any) -> None:
    if HEADER in request.request_dict:
        from coordination.celery_outbox.worker import main_process

        main_process.receive(sender, request)
