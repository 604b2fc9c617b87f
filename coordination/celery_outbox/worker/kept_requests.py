"""Keeps messages in a worker while their database is away, if pausing their queue would harm it.

RabbitMQ deletes an `auto_delete` queue with its last consumer, counts each return against a quorum
queue's delivery limit, and drops messages from a limited queue that has no consumer.
"""

import logging
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Final

from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import requests as celery_requests
from coordination.connections.celery import routes as celery_routes
from coordination.runtime import clock

logger = logging.getLogger(__name__)

EXTRA_PREFETCH_MAX: Final = 1_000
"""How far the prefetch count may rise, so that kept messages do not block other deliveries."""
KEEP_S: Final = 15 * 60
"""How long after its receipt a message is kept: half of RabbitMQ's default `consumer_timeout`."""


def note_received(request: Any) -> None:
    """Note when a message has arrived. It may wait for its ETA or a process before it is kept."""
    request.concord_received_at = clock.monotonic()


class KeptRequests:
    """The unacknowledged messages that wait for a database, in the order of their receipt."""

    def __init__(
        self, consumer: Any, *, is_away: Callable[[str], bool], submit: Callable[[Any], None]
    ) -> None:
        """The consumer's loop passes each request to `submit` once its database is back."""
        self._consumer = consumer
        self._is_away = is_away
        self._submit = submit
        self._kept: dict[str, deque[Any]] = defaultdict(deque)
        self._extra_prefetch = 0
        self._queues_to_drain: dict[str, Any] = {}

    def has_any(self, using: str) -> bool:
        """Return whether a message waits for this database."""
        return bool(self._kept.get(using))

    def keep(self, request: Any, using: str) -> None:
        """Keep a request behind the others, and let the broker deliver one more in an outage."""
        if not self._kept[using]:
            logger.warning("CELERY_OUTBOX: tasks wait in this worker for database %r.", using)
        self._kept[using].append(request)
        if self._is_away(using) and self._extra_prefetch < EXTRA_PREFETCH_MAX:
            self._make_room(request)

    def resume(self) -> None:
        """Submit the requests whose database is back, and requeue those that are overdue."""
        for using, kept in list(self._kept.items()):
            if kept:
                self._consumer.call_soon(self._advance, using)

    def reset(self) -> None:
        """Forget a connection that has ended. The broker takes its messages back."""
        self._kept.clear()
        self._extra_prefetch = 0
        self._queues_to_drain.clear()

    def _make_room(self, request: Any) -> None:
        """Raise the channel's prefetch count, and replace the consumer of a limited queue.

        RabbitMQ 4 and quorum queues ignore the raised count without an error, and limit each
        consumer instead. The worker cannot detect that, so it does both.
        """
        if not celery_requests.prefetch_one_more(self._consumer):
            return
        self._extra_prefetch += 1
        for queue in celery_requests.possible_queues(self._consumer, request, paused=()):
            if celery_routes.needs_draining(queue) and queue.name not in self._queues_to_drain:
                self._queues_to_drain[queue.name] = queue
                self._consumer.call_soon(self._resubscribe, queue.name)

    def _resubscribe(self, name: str) -> None:
        queue = self._queues_to_drain.pop(name, None)
        if queue is not None and not celery_compat.is_shutting_down():
            celery_requests.resubscribe(self._consumer, queue)

    def _advance(self, using: str) -> None:
        kept = self._kept[using]
        if not kept or celery_compat.is_shutting_down():
            return
        if self._is_away(using):
            self._return_overdue(kept)
            return
        # One at a time, because a submission may wait for the pool, and the loop has other work.
        self._submit(self._take(kept, kept[0]))
        self._consumer.call_soon(self._advance, using)

    def _return_overdue(self, kept: deque[Any]) -> None:
        since = clock.monotonic() - KEEP_S
        for request in [each for each in kept if each.concord_received_at < since]:
            celery_requests.return_to_front(self._take(kept, request))
            celery_requests.forget(request)

    def _take(self, kept: deque[Any], request: Any) -> Any:
        del kept[next(index for index, each in enumerate(kept) if each is request)]
        if self._extra_prefetch > sum(map(len, self._kept.values())):
            self._extra_prefetch -= 1
            self._consumer.qos.decrement_eventually()
        return request
