"""Receives the signals of a worker's main process, about messages that no run of a task ends."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from celery import signals
from celery.exceptions import NotRegistered, WorkerLostError

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.once.decorator import has_once
from coordination.celery_outbox.sending.interception import covers
from coordination.celery_outbox.worker import requests
from coordination.celery_outbox.worker.leases import WorkerLeases
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections import celery_compat, celery_patches

_leases: WorkerLeases | None = None
_failing: Final = ContextVar[Any]("concord_failing_request", default=None)
"""The request whose failure Celery is handling. A task's id would also match its retry."""


def repeat_once_tasks(app: Any) -> None:
    """Make Celery requeue a killed `@once` task, instead of failing it and calling its errbacks."""
    for task in app.tasks.values():
        if has_once(task) and covers(task.name):
            task.acks_late = task.reject_on_worker_lost = True


def start(consumer: Any) -> WorkerLeases:
    """Start reporting for a worker, unless that has begun."""
    global _leases  # noqa: PLW0603 - a process runs one worker at a time
    if _leases is None or _leases.consumer is not consumer:
        _on_shutdown()
        _leases = WorkerLeases(consumer)
        celery_patches.outlast_redis_with_unacked(consumer)  # which `@once` makes likely
    return _leases


def receive(consumer: Any, request: Any) -> None:
    """Note a message that has the outbox's header."""
    if (row := requests.row_of(request.request_dict)) is not None:
        leases = start(consumer)
        leases.note_received(row)
        request.request_dict[requests.WORKER_KEY] = leases.name
        celery_patches.wrap_request_callbacks(request, _handle_failure)


def _handle_failure(request: Any, callback: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    token = _failing.set(request)
    try:
        return callback(*args, **kwargs)
    finally:
        _failing.reset(token)
        # A `@once` task runs again, which only finishes its record.
        is_killed = not kwargs.get("return_ok") and not has_once(request.task)
        if is_killed and celery_compat.has_stored_success(request):
            _end_killed(request.request_dict, CeleryState.SUCCEEDED, "")


@signals.worker_shutdown.connect(dispatch_uid=__name__)
def _on_shutdown(**_: Any) -> None:
    global _leases  # noqa: PLW0603
    if _leases is not None:
        _leases.stop()
        _leases = None


@signals.task_failure.connect(dispatch_uid=__name__)
def _on_failure(exception: BaseException, **_: Any) -> None:
    if current_run.get() is None and (request := _failing.get()) is not None:
        is_lost = isinstance(exception, WorkerLostError)
        state = CeleryState.LOST if is_lost else CeleryState.FAILED
        _end_killed(request.request_dict, state, type(exception).__name__)


@signals.task_retry.connect(dispatch_uid=__name__)
def _on_retry(request: Any, einfo: object = None, **_: Any) -> None:
    # This is `retry_on_worker_lost`. Without `einfo`, Celery has only cancelled the task.
    if einfo is not None:
        _end_killed(vars(request), CeleryState.RETRIED, WorkerLostError.__name__)


@signals.task_revoked.connect(dispatch_uid=__name__)
def _on_revoked(request: Any, terminated: bool = False, expired: bool = False, **_: Any) -> None:
    _end_unstarted(vars(request), CeleryState.EXPIRED if expired else CeleryState.REVOKED, "")
    if terminated:
        _end_killed(vars(request), CeleryState.REVOKED, "")


@signals.task_unknown.connect(dispatch_uid=__name__)
def _on_unknown(message: Any, **_: Any) -> None:
    # The caller may have newer code than this worker, so an operator can send it again later.
    _end_unstarted(message.headers or {}, CeleryState.LOST, NotRegistered.__name__)


@signals.task_rejected.connect(dispatch_uid=__name__)
def _on_rejected(message: Any, exc: BaseException | None = None, **_: Any) -> None:
    _end_unstarted(message.headers or {}, CeleryState.FAILED, type(exc).__name__)


def _end_killed(headers: dict[str, Any], state: CeleryState, error: str) -> None:
    if _leases is not None and (row := requests.row_of(headers)) is not None:
        end = partial(ClaimedMessages.end_killed, worker=_leases.name)
        _leases.change_soon(row.using, lambda rows: end(rows, row.id, state, error))


def _end_unstarted(headers: dict[str, Any], state: CeleryState, error: str) -> None:
    if _leases is not None and (row := requests.row_of(headers)) is not None:
        _leases.change_soon(row.using, lambda rows: rows.end_unstarted(row.id, state, error))
