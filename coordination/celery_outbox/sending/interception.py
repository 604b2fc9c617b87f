"""Takes over each message at the end of `send_task()`, in which every way of sending ends.

Celery still builds and routes the message, and sends its signals, in the caller's thread.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from celery import Celery
from django.db import connections

from coordination import conf
from coordination.base.celery_api import application, sending
from coordination.base.celery_api.default_routes import TASK_PREFIX
from coordination.celery_outbox.core import patterns
from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.message_runs import current_run
from coordination.celery_outbox.outgoing import LOCK_KEY_HEADER, OutgoingTask
from coordination.celery_outbox.sending import autocommit, call_notes, cancellations, transactions
from coordination.celery_outbox.sending.uncommitted import CalledTask
from coordination.connections import thread_pools
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery import messages as celery_messages
from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery import task_locks as celery_task_locks
from coordination.connections.celery.messages import RecordingProducer
from coordination.connections.django_db import atomic_blocks, stray_writes, testcase
from coordination.connections.django_db.async_connection_thread import outside_event_loop
from coordination.connections.django_db.stray_writes import WriteWatch
from coordination.runtime import testmode

logger = logging.getLogger(__name__)

_POSITIONAL: Final = tuple(inspect.signature(Celery.send_task).parameters)[2:]
_WAITS: Final = ("wait_for_pending", "iter_native")
"""The result backend's methods in which every wait for a result ends."""

_is_replacing: Final = ContextVar("concord_is_replacing", default=False)


def install(app: Any) -> None:
    """Send the tasks of this app through the outbox, as far as CELERY_OUTBOX says."""
    celery_patches.wrap_send_task(app, partial(_send_task, app))
    celery_patches.wrap_replace(_replace)


def covers(name: str) -> bool:
    """Return whether CELERY_OUTBOX applies to a task."""
    return not name.startswith(TASK_PREFIX) and patterns.covers(conf.current().celery_outbox, name)


def _replace(replace: Callable[[], Any]) -> Any:
    token = _is_replacing.set(True)
    try:
        return replace()
    finally:
        _is_replacing.reset(token)


def _send_task(app: Any, send_task: Callable[..., Any], name: str, *args: Any, **given: Any) -> Any:
    if HEADER in (given.get("headers") or ()):  # a retry copies its message's headers
        given["headers"] = {k: v for k, v in given["headers"].items() if k != HEADER}
    options = dict(zip(_POSITIONAL, args, strict=False)) | given
    if not covers(name) or not _uses_projects_broker(app, options):
        return send_task(name, *args, **given)
    using = _in_callers_transaction(partial(_database_to_join, stray_writes.current()))
    is_mocked = not hasattr(send_task, "__self__")
    if testmode.active() and (using is None or is_mocked):
        return send_task(name, *args, **given)

    producer = RecordingProducer(app, partial(_check_size, app, name, options))
    options |= {"producer": producer, "publisher": None, "connection": None, "retry": False}
    result = sending.without_subscribing(partial(send_task, name, **options), app=app)
    if producer.task is not None:  # a test may have replaced the method
        message = producer.task.with_reply_queue(app)
        queue = message.only_queue(app)
        task = CalledTask(app=app, name=name, message=message, queue=queue, event=producer.event)
        call_notes.add(task, options)
        _note_lock(task, options)
        _note_successors(task, options)
        if using is not None:
            task.is_from_receiver = cancellations.is_in_receiver()
        _hand_over(task, using)
    return result


def _check_size(app: Any, name: str, options: Mapping[str, Any], size: int) -> None:
    """Refuse a message above the limit, unless it continues work that a worker has done."""
    if size <= (limit := conf.current().celery_message_bytes_max):
        return
    problem = (
        f"The message of the Celery task {name} has {size:,} bytes, and "
        f"COORDINATION['CELERY_MESSAGE_BYTES_MAX'] allows {limit:,}. Store the data elsewhere and "
        "pass its key, or raise that setting."
    )
    # Celery gives one of these ids to each retry, replacement, callback and step of a canvas. It
    # would only log the error of some, and fail a task that has done its work for the others.
    is_continuation = options.get("task_id") or options.get("parent_id")
    if not (is_continuation and app.current_worker_task):
        raise celery_messages.encode_error(problem)
    logger.warning("%s It is sent nevertheless, because it continues a running task.", problem)


def _note_lock(task: CalledTask, options: Mapping[str, Any]) -> None:
    task_class = options.get("task_type")  # only `apply_async()` passes it, and acquires a lock
    if celery_task_locks.has_lock(task_class):
        with suppress(Exception):  # the library has then computed no key from these arguments
            key = celery_task_locks.key_of(task_class, options.get("args"), options.get("kwargs"))
            task.add_header(LOCK_KEY_HEADER, value=key)
            task.unlock = celery_task_locks.unlock_for(
                task_class, task.task_id, key, has_started=False
            )


def _note_successors(task: OutgoingTask, options: Mapping[str, Any]) -> None:
    """Let a discard cancel the rest of a chain, although it may not decode the body."""
    is_json = task.message.content_type == "application/json"
    if (not is_json or "compression" in task.message.headers) and (
        calls := [(call.name, call.task_id) for call in celery_calls.successors(options)]
    ):
        task.add_header(celery_calls.SUCCESSORS_HEADER, value=calls)


def _in_callers_transaction[T](call: Callable[[], T]) -> T:
    """Run `call` where it sees the connections of the sync code that waits for this coroutine."""
    return thread_pools.call_in_sync_caller(partial(_in_atomic_around_loop, call))


def _in_atomic_around_loop[T](call: Callable[[], T]) -> T:
    if asyncio._get_running_loop() is not None and not atomic_blocks.open_aliases():
        # Django hides a thread's connections from its event loop. An `atomic()` among them is
        # around the loop, as around `asyncio.run()`, and so cannot end while the coroutine runs.
        with outside_event_loop():
            if atomic_blocks.open_aliases():
                return call()
    return call()


def _database_to_join(watches: Sequence[WriteWatch]) -> str | None:
    using = transactions.open_database()
    stray_writes.require_joined(using, "The message of this Celery task", watches)
    # The transaction of a TestCase never commits.
    is_test_case = using is not None and testcase.wraps(connections[using])
    return None if is_test_case else using


def _uses_projects_broker(app: Any, options: Mapping[str, Any]) -> bool:
    """Return whether the message goes to the broker to which the sweeper would send it."""
    producer = options.get("producer") or options.get("publisher")
    connection = options.get("connection") or getattr(producer, "connection", None)
    default = application.default_app() or app
    if app is not default and not celery_messages.has_same_broker(app, default):
        return False
    return connection is None or celery_messages.leads_to_broker(connection, app)


def _hand_over(task: OutgoingTask, using: str | None) -> None:
    if using is None:
        autocommit.send(task)
        return
    run = current_run.get()
    if run is not None and _continues_current_task(task):
        # The exception of `retry()` or `replace()` is about to roll the transaction back.
        run.continuations.append(task)
        return
    for name in _WAITS:
        celery_patches.divert(task.app.backend, name, _wait_for_result, when=lambda: True)
    celery_patches.divert(task.app.backend, "get_task_meta", _read_result, when=lambda: True)
    # Concord's own senders, such as beat, count on a task as soon as the call has returned.
    save = partial(transactions.save, task, using)
    if sending.is_confirming() or not _in_callers_transaction(save):
        autocommit.send(task)


def _continues_current_task(task: OutgoingTask) -> bool:
    current = task.app.current_worker_task
    if current is None or current.request.is_eager:
        return False
    return _is_replacing.get() or task.task_id == current.request.id


def _wait_for_result(wait: Callable[..., Any], result: Any, *args: Any, **kwargs: Any) -> Any:
    _in_callers_transaction(partial(transactions.send_awaited, [*_task_ids(result)]))
    return wait(result, *args, **kwargs)


def _read_result(read: Callable[..., Any], task_id: str, *args: Any, **kwargs: Any) -> Any:
    _in_callers_transaction(partial(transactions.send_if_polled, str(task_id)))
    return read(task_id, *args, **kwargs)


def _task_ids(result: Any) -> Iterator[str]:
    if hasattr(result, "results"):
        for member in result.results or ():
            yield from _task_ids(member)
    else:
        yield str(result.id)
