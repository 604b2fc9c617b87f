"""The object through which an isolated test inspects and runs its queues."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from django.db import connections

from coordination.connections import testcase
from coordination.connections.namespace import Namespace
from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import require_done, require_plain
from coordination.kernel.reprs import short_repr
from coordination.queues import publication_log
from coordination.queues.api import Queue
from coordination.queues.api import queue as queue_named
from coordination.queues.delivery import Delivery
from coordination.queues.outbox import relaying
from coordination.queues.outbox.writing import has_outbox
from coordination.queues.tables import QueueAnswer
from coordination.queues.types import Outgoing
from coordination.testing.isolation import isolated_databases, isolated_servers


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedMessage:
    """A message with the options that it was published with."""

    id: str
    body: Any
    headers: Mapping[str, Any]
    priority: int
    group: str | None
    delay: float
    """In seconds; 0 if it had no `delay`."""


class Sandbox:
    """`self.concord` of `ConcordTestMixin`, and the value of the pytest fixture `concord`."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace

    def published(self, queue: str | Queue) -> list[Any]:
        """Return the bodies of `messages(queue)`."""
        return [message.body for message in self.messages(queue)]

    def messages(self, queue: str | Queue) -> list[PublishedMessage]:
        """Return the messages that this test has published to a queue, oldest first.

        Delayed and consumed messages are included. Duplicates and rolled-back messages are not.
        """
        queue = _resolve(queue)
        _relay_outboxes()
        found: dict[str, PublishedMessage] = {}
        for entry in list(publication_log.entries_of(self._namespace)):
            if (entry.store, entry.queue) == (queue.store.alias, queue.name) and (
                entry.op is None
                or QueueAnswer.objects.using(queue.store.database).filter(op=entry.op).exists()
            ):
                found[entry.message.id] = _decode(entry.message)
        return list(found.values())

    def drain(
        self,
        queue: str | Queue,
        handler: Callable[[Delivery], object],
        *,
        raise_errors: bool = True,
        limit: int = 1_000,
    ) -> list[Delivery]:
        """Run `handler` in this thread until no message is ready, and return the deliveries.

        As in `Queue.run`, returning acks the message and raising is a failed attempt. The retry
        follows without a pause. Messages that were published with a delay are not waited for.

        Args:
            queue: a queue or its name.
            handler: a function that takes a `Delivery`.
            raise_errors: whether an exception of the handler ends the call. If False, the message
                is retried until it succeeds or goes to the dead-letter queue.
            limit: the number of deliveries after which the handler is assumed to loop.
        """
        queue = _resolve(queue)
        require_plain(handler, what="handler")
        if type(limit) is not int or limit < 1:
            raise InvalidArgument(f"limit must be an int of 1 or more, not {short_repr(limit)}.")
        deliveries: list[Delivery] = []
        while True:
            _relay_outboxes()
            batch = queue.reserve()
            if not batch:
                return deliveries
            if len(deliveries) == limit:
                raise AssertionError(
                    f"Queue {queue.name!r} still has messages after {limit} deliveries. Its "
                    "handler may publish or fail forever; otherwise pass a higher limit."
                )
            deliveries += batch
            _handle(batch[0], handler, raise_errors=raise_errors)


@contextmanager
def sandbox() -> Iterator[Sandbox]:
    """Isolate the locks, counters, queues and caches that are used inside the block."""
    with isolated_databases(), isolated_servers() as namespace:
        yield Sandbox(namespace)


def _handle(
    delivery: Delivery, handler: Callable[[Delivery], object], *, raise_errors: bool
) -> None:
    try:
        require_done(handler(delivery), what="handler")
    except Exception as error:
        if not delivery.settled:
            delivery.nack(delay=0, error=error)
        if raise_errors:
            raise
    else:
        if not delivery.settled:
            delivery.ack()


def _resolve(queue: str | Queue) -> Queue:
    return queue if isinstance(queue, Queue) else queue_named(queue)


def _relay_outboxes() -> None:
    """Relay what was published inside `atomic()`: a TestCase never runs the commit hook."""
    for connection in connections.all(initialized_only=True):
        if testcase.is_innermost(connection.alias) and has_outbox(connection.alias):
            while relaying.relay(connection.alias):
                pass


def _decode(message: Outgoing) -> PublishedMessage:
    return PublishedMessage(
        id=message.id,
        body=json.loads(message.body),
        headers=json.loads(message.headers),
        priority=message.priority,
        group=message.group or None,
        delay=message.delay_ms / 1000,
    )
