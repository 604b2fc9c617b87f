"""The object that an isolated test uses to inspect and drain its queues, and to run its tasks."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured

from coordination.connections.django_db import atomic_blocks
from coordination.connections.per_test_namespace import Namespace
from coordination.connections.thread_pools import require_no_event_loop
from coordination.django_tasks.configured_backends import task_backends
from coordination.exceptions import InvalidArgument
from coordination.kernel import typed_values
from coordination.kernel.callables import require_eager_result, require_sync_function
from coordination.kernel.handler_signals import is_rejection
from coordination.kernel.reprs import short_repr
from coordination.queues.api import Delivery, Queue
from coordination.queues.api import queue as queue_named
from coordination.queues.client.postponement import requested_release
from coordination.queues.core.encrypted_formats import parse_body
from coordination.queues.core.types import OutgoingMessage
from coordination.queues.stores.message_encryption import decrypt_message
from coordination.queues.stores.publishing import Publication
from coordination.queues.stores.tables import QueueAnswer
from coordination.testing.commits import relay_outboxes, releasing_delayed_locks
from coordination.testing.isolation import isolated_databases, isolated_servers
from coordination.testing.late_deliveries import reserve_next

if TYPE_CHECKING:
    from coordination.django_tasks.framework import TaskResult


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedMessage:
    """A message with the options that it was published with."""

    id: str
    body: Any
    headers: Mapping[str, Any]
    priority: int
    group: str | None
    delay: float
    """The delay in seconds, or 0."""


class Sandbox:
    """A test's helper for inspecting published messages, and running queue handlers and tasks.

    It is `self.concord` in `ConcordTestMixin`, and the value of the pytest fixture `concord`.
    """

    def __init__(self, namespace: Namespace) -> None:
        self._publications: list[Publication] = namespace.publications

    def published(self, queue: str | Queue) -> list[Any]:
        """Return the bodies of `messages(queue)`."""
        return [message.body for message in self.messages(queue)]

    def messages(self, queue: str | Queue) -> list[PublishedMessage]:
        """Return the messages that this test has published to a queue, oldest first.

        Delayed and consumed messages are included. Duplicates and rolled-back messages are not.
        """
        queue = _resolve(queue)
        relay_outboxes()
        by_id: dict[str, PublishedMessage] = {}
        for entry in list(self._publications):
            if (entry.store, entry.queue) == (queue.store.alias, queue.name) and (
                entry.op is None
                or QueueAnswer.objects.using(queue.store.database).filter(op=entry.op).exists()
            ):
                by_id |= {each.id: _decode(each) for each in entry.messages}
        return list(by_id.values())

    def drain(
        self,
        queue: str | Queue,
        handler: Callable[[Delivery], object],
        *,
        raise_errors: bool = True,
        limit: int = 1_000,
    ) -> list[Delivery]:
        """Run `handler` in this thread until no message is ready, and return the deliveries.

        Messages are settled as in `Queue.run`, but a failed one is ready again at once, and delayed
        ones are not awaited. Neither `Postpone` nor `Reject` ends the call.

        Args:
            queue: a queue or its name.
            handler: a function that takes a `Delivery`.
            raise_errors: whether an exception of the handler ends the call. If False, the message
                is retried until it succeeds or goes to the dead-letter queue.
            limit: the number of deliveries after which a further ready message raises
                AssertionError.
        """
        queue = _resolve(queue)
        require_sync_function(handler, what="handler")
        _check_limit(limit, what="limit")
        deliveries: list[Delivery] = []
        while True:
            relay_outboxes()
            batch = reserve_next(queue)
            if not batch:
                return deliveries
            if len(deliveries) == limit:
                raise AssertionError(
                    f"Queue {queue.name!r} still has messages after {limit} deliveries. Its "
                    "handler may be publishing new messages or failing in an endless loop. If this "
                    "many deliveries are expected, pass a higher limit."
                )
            deliveries += batch
            _handle(batch[0], handler, raise_errors=raise_errors)

    def run_tasks(self, *, max_runs: int = 100, limit: int = 1_000) -> list[TaskResult[..., Any]]:
        """Run the waiting tasks of every `QueueBackend` in this thread, and return their results.

        Tasks are retried as in a worker, but backoff, `Postpone` and `run_after` only decide their
        order. A task's exception is saved in its result instead of being raised. The results are in
        the order in which the tasks first started.

        Args:
            max_runs: the number of runs after which a task that still waits raises AssertionError.
            limit: how many further tasks the tasks may enqueue. One more raises AssertionError.
        """
        _check_limit(max_runs, what="max_runs")
        _check_limit(limit, what="limit")
        require_no_event_loop("run_tasks()", "`await sync_to_async(concord.run_tasks)()`")
        if aliases := atomic_blocks.open_aliases():
            raise InvalidArgument(
                f"run_tasks() was called inside atomic() on {aliases[0]!r}, but a worker sees only "
                "committed tasks. Call it after the block."
            )
        backends = task_backends(strict=True).usable
        if not backends:
            raise ImproperlyConfigured(
                "run_tasks() found no QueueBackend in TASKS. Set BACKEND to "
                "'coordination.django_tasks.QueueBackend' in the test's settings."
            )
        from coordination.testing.task_runner import TaskRunner  # needs the optional framework

        return TaskRunner(backends, self._publications, limit=limit, max_runs=max_runs).run()


@contextmanager
def sandbox() -> Iterator[Sandbox]:
    """Give the block its own locks, counters, queues and caches, and yield a test `Sandbox`."""
    with isolated_databases(), isolated_servers() as namespace, releasing_delayed_locks():
        yield Sandbox(namespace)


def _handle(
    delivery: Delivery, handler: Callable[[Delivery], object], *, raise_errors: bool
) -> None:
    try:
        require_eager_result(handler(delivery), what="handler")
    except Exception as error:
        if delivery.settled:
            if raise_errors:
                raise
        elif (release := requested_release(delivery, error)) is not None:
            delivery.queue._settle([delivery], [release])
        elif is_rejection(error):
            delivery.reject(error=error)
        else:
            delivery.nack(delay=0, error=error)
            if raise_errors:
                raise
    else:
        if not delivery.settled:
            delivery.ack()


def _resolve(queue: str | Queue) -> Queue:
    return queue if isinstance(queue, Queue) else queue_named(queue)


def _check_limit(value: object, *, what: str) -> None:
    if type(value) is not int or value < 1:
        raise InvalidArgument(f"{what} must be an int of 1 or more, not {short_repr(value)}.")


def _decode(message: OutgoingMessage) -> PublishedMessage:
    headers, body = message.headers, message.body
    if (stored := parse_body(body)) is not None:
        headers, body = decrypt_message(message.id, stored)
    return PublishedMessage(
        id=message.id,
        body=typed_values.unwrap(json.loads(body)),
        headers=typed_values.unwrap(json.loads(headers)),
        priority=message.priority,
        group=message.group or None,
        delay=message.delay_ms / 1000,
    )
