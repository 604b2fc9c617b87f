"""Sends Concord's Celery messages with the broker's confirm, and within a timeout.

Celery still builds each message in the caller's thread, so the project's routes, serializers,
signal receivers and task classes apply. Only the steps that wait for a server are diverted, and
only during `confirmed`. Passing `producer=` would not do, because chains and chords drop it.
"""

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from celery import current_app

from coordination import runtime
from coordination.connections import thread_pools
from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery.broker import BoundedCall, CallThreads, broker_of
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable, Unroutable

logger = logging.getLogger(__name__)


_SUBSCRIPTIONS: Final = ("on_task_call", "add_pending_result")
"""The result backend's methods that prepare the sender to wait for a result."""
_CHORD_WRITES: Final = ("apply_chord", "set_chord_size")


class _ConfirmingProducer:
    """Stands in for kombu's producer, and for its connection, during one call of `confirmed`."""

    serializer = None

    def __init__(self, app: Any) -> None:
        self._app, self._sender = app, app.current_task
        self.connection = self
        self.confirmed = 0

    @property
    def applies(self) -> bool:
        """False within a task that runs eagerly, because its messages are the project's own."""
        return not self._app.conf.task_always_eager or self._app.current_task is self._sender

    def _reraise_as_library_errors(self) -> AbstractContextManager[None]:
        return nullcontext()

    def publish(self, body: Any, **options: Any) -> None:
        """Publish a task, or the monitoring event that follows it, which need not arrive."""
        if "correlation_id" in options:
            # RabbitMQ's delayed-message exchange calls every message unroutable, yet delivers it.
            mandatory = "x-delay" not in options["headers"]
            broker_of(self._app).publish(body, **options | {"mandatory": mandatory})
            self.confirmed += 1
            return
        try:
            broker_of(self._app).publish(body, mandatory=False, **options)
        except CoordinationError as error:
            logger.info("Could not send Celery's task-sent event: %s", error)


_producer: ContextVar[_ConfirmingProducer | None] = ContextVar("concord_producer", default=None)
_skips_subscriptions = ContextVar("concord_skips_subscriptions", default=False)


def confirmed[T](send: Callable[[], T], *, app: Any = current_app) -> T:
    """Call `send`, which sends tasks of a Celery app, and wait until the broker has confirmed each.

    Each message has `celery_broker.TIMEOUT_S`, or the rest of the current deadline if that is less.
    Errors that are not the broker's, such as a serializer's, propagate unchanged.

    Raises:
        StoreUnavailable: no task was sent.
        Unroutable: no task was sent, because its queue is missing or rejected it.
        OutcomeUnknown: a task may have been sent, or only some tasks of a group were.
    """
    runtime.check_fork()
    _divert_sending(app)
    for name in _CHORD_WRITES:
        celery_patches.divert(app.backend, name, _write_chord, when=is_confirming)
    producer, previous = _ConfirmingProducer(app), _producer.get()
    try:
        _producer.set(producer)
        return send()
    except (StoreUnavailable, Unroutable) as error:
        if not producer.confirmed:
            raise
        raise OutcomeUnknown(f"Only some of the tasks were sent. {error}") from error
    finally:
        _producer.set(previous)


def without_subscribing[T](send: Callable[[], T], *, app: Any) -> T:
    """Call `send` without reaching the result backend. A later `get()` subscribes by itself."""
    _divert_sending(app)
    token = _skips_subscriptions.set(True)
    try:
        return send()
    finally:
        _skips_subscriptions.reset(token)


def is_confirming() -> bool:
    """Return whether this code runs inside `confirmed`."""
    producer = _producer.get()
    return producer is not None and producer.applies


def _divert_sending(app: Any) -> None:
    celery_patches.divert(app, "producer_or_acquire", _acquire_producer, when=_is_unsubscribed)
    backend = app.backend
    for name in _SUBSCRIPTIONS:
        celery_patches.divert(backend, name, lambda *_, **__: None, when=_is_unsubscribed)


def _is_unsubscribed() -> bool:
    return _skips_subscriptions.get() or is_confirming()


def _acquire_producer(original: Callable[..., Any], producer: Any = None) -> Any:
    # A task class that brings its own producer may be sending to another broker.
    if producer is None and is_confirming():
        producer = _producer.get()
    # Celery would read its pool's settings even for a given producer, which is slow.
    return original() if producer is None else nullcontext(producer)


_chord_threads = CallThreads()


def _write_chord[T](original: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Register a chord with the result backend, within the timeout of a message."""
    work = thread_pools.bind(partial(original, *args, **kwargs))
    return BoundedCall("Celery's result backend").run(work, threads=_chord_threads)
