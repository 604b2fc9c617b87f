"""Gives messages back to the broker while their database is away, and pauses their queues."""

import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from coordination.connections.celery import patches as celery_patches
from coordination.connections.celery import requests as celery_requests
from coordination.connections.celery import routes as celery_routes
from coordination.runtime import clock

logger = logging.getLogger(__name__)

POLL_WAIT_S: Final = 2.0
_PAUSED: Final = "CELERY_OUTBOX: the queue %r is paused until database %r is back."


class _ReturnedRequest(NamedTuple):
    number: int
    """Its position in the order of receipt."""
    request: Any
    using: str


class _PausedQueue(NamedTuple):
    queue: Any
    using: str


class PausedQueues:
    """Only the consumer's loop may use its connection, so the methods leave their work to that."""

    def __init__(self, consumer: Any, *, is_away: Callable[[str], bool]) -> None:
        self._consumer = consumer
        self._is_away = is_away
        self._returning: list[_ReturnedRequest] = []
        self._requeued: WeakSet[Any] = WeakSet()
        self._paused: dict[str, _PausedQueue] = {}
        celery_patches.after_cancelling_queue(consumer, self._forget)

    def may_requeue(self, request: Any) -> bool:
        """Return whether a request's queue loses nothing if it is paused and takes that back."""
        app = self._consumer.app
        # A virtual host can make a queue a quorum queue without the app's knowledge.
        if celery_routes.is_rabbitmq(app) and celery_requests.is_return_counted(request):
            return False
        return all(celery_routes.outlasts_pause(app, queue) for queue in self._queues_of(request))

    def requeue(self, request: Any, using: str, *, number: int) -> None:
        """Pause a request's queue, and put its message back where it was."""
        self._requeued.add(request)
        self._returning.append(_ReturnedRequest(number, request, using))
        if len(self._returning) == 1:
            self._consumer.call_soon(self._pause_and_return, clock.monotonic() + POLL_WAIT_S)

    def has_requeued(self, request: Any) -> bool:
        """Return whether a request is only the remains of a countdown that was given back."""
        return request in self._requeued

    def resume(self) -> None:
        """Consume from the queues whose database is no longer away."""
        if any(not self._is_away(paused.using) for paused in list(self._paused.values())):
            self._consumer.call_soon(self._resume)

    def reset(self) -> None:
        """Forget a connection that has ended. The next one consumes from every queue."""
        self._returning = []
        self._paused = {}

    def _pause_and_return(self, wait_until: float) -> None:
        # An open poll would take one more message, which kombu would move to the queue's tail.
        is_early = bool(self._returning) and clock.monotonic() < wait_until
        if is_early and celery_requests.awaits_redis_poll(self._consumer):
            self._consumer.call_soon(self._pause_and_return, wait_until)
            return
        # Cancelling a consumer can deliver further messages, which then join the list.
        for _, request, using in self._returning:
            for queue in self._queues_of(request):
                self._paused[queue.name] = _PausedQueue(queue, using)
                self._consumer.task_consumer.cancel_by_queue(queue.name)
                logger.warning(_PAUSED, queue.name, using)
        returning, self._returning = self._returning, []
        for returned in sorted(returning, key=lambda each: each.number, reverse=True):
            celery_requests.return_to_front(returned.request)

    def _queues_of(self, request: Any) -> list[Any]:
        paused = [each.queue for each in self._paused.values()]
        return celery_requests.possible_queues(self._consumer, request, paused=paused)

    def _resume(self) -> None:
        for name, (queue, using) in list(self._paused.items()):
            if not self._is_away(using):
                self._forget(name)
                celery_requests.subscribe(self._consumer, queue)
                logger.info("CELERY_OUTBOX: the queue %r is resumed.", name)

    def _forget(self, name: str) -> None:
        """Leave a queue alone, because it is resumed or an operator has cancelled it."""
        self._paused.pop(name, None)
