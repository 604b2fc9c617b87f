"""Requeues dead letters (redrive) and deletes messages in bulk (purge) on RabbitMQ.

Both work from the head of the queue, and handle only as many messages as were ready at the start.
Each message stays unacked while it is handled, and is requeued if the step fails.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from contextlib import contextmanager

from coordination.connections.rabbitmq.store import (
    AmqpMessage,
    ConfirmStatus,
    RabbitMQConnection,
    RabbitMQStore,
    Steps,
)
from coordination.queues.core.types import BulkStepResult, Declaration
from coordination.queues.stores.rabbitmq import messages, topology
from coordination.queues.stores.rabbitmq.delivery_state import DeliveryState
from coordination.queues.stores.rabbitmq.messages import UnackedMessage
from coordination.queues.stores.rabbitmq.publisher import ConfirmingPublisher


class RabbitMQBulkOperations:
    """Runs the steps of redrives and purges."""

    def __init__(
        self, store: RabbitMQStore, publisher: ConfirmingPublisher, state: DeliveryState
    ) -> None:
        self._store = store
        self._publisher = publisher
        self._state = state

    def purge(
        self,
        queue: Declaration,
        *,
        op: str,
        limit: int,
        cursor: str | None,
        deadline_ms: int | None,
    ) -> BulkStepResult:
        """Delete up to `limit` messages from the head of the queue, as one step of a purge."""
        with self._unacked_batch(queue, limit, cursor, deadline_ms) as (fetched, left):
            # If the broker misses the acks, the redelivered messages are dropped.
            self._state.mark_done(
                queue.name, [each.id for each in fetched if each.message.id], op=op
            )
        return _step_result(len(fetched), fetched, left)

    def move(
        self,
        source: Declaration,
        to: Declaration,
        *,
        limit: int,
        cursor: str | None,
        dead_letters_of: str | None,
        deadline_ms: int | None,
    ) -> BulkStepResult:
        """Move up to `limit` messages from the head of `source` to `to`, resetting their attempts.

        With `dead_letters_of`, move only the messages that failed in the queue of that name, and
        republish the other fetched messages at the end of `source`. Raises QueueFull or Unroutable
        if nothing was moved.
        """
        with self._unacked_batch(source, limit, cursor, deadline_ms) as (fetched, left):
            matching = [
                each
                for each in fetched
                if dead_letters_of in (None, messages.source_queue(each.message.headers))
            ]
            others = [each for each in fetched if each not in matching]
            if matching:
                # Reset the source too, so that a message that returns there starts with no
                # attempts.
                for name in (to.name, source.name):
                    self._state.reset_attempts(name, [each.id for each in matching])
                copies = [
                    messages.fresh_copy(each.message, each.id, to=to.name) for each in matching
                ]
                self._publish(to, copies, deadline_ms)
            if others:
                back = [
                    messages.exact_copy(each.message, each.id, to=source.name) for each in others
                ]
                self._publish(source, back, deadline_ms)
        return _step_result(len(matching), fetched, left)

    def _publish(
        self, queue: Declaration, copies: Sequence[AmqpMessage], deadline_ms: int | None
    ) -> None:
        verdicts = self._publisher.send(queue, copies, deadline_ms=deadline_ms)
        if any(each is not ConfirmStatus.CONFIRMED for each in verdicts):
            raise self._publisher.rejection_error(queue, verdicts)

    @contextmanager
    def _unacked_batch(
        self, queue: Declaration, limit: int, cursor: str | None, deadline_ms: int | None
    ) -> Iterator[tuple[list[UnackedMessage], int]]:
        """Fetch up to `limit` messages for one step of a redrive or purge.

        Yield the messages that no consumer has leased, and the number of messages that the whole
        operation has left to examine, including these. The yielded messages are acked when the
        block succeeds, and requeued when it fails.
        """
        fetched, left = self._fetch(queue, limit, cursor, deadline_ms)
        done: list[UnackedMessage] = []
        try:
            # After a lost connection, the broker offers messages that a consumer still processes.
            busy = self._state.in_flight(queue.name, [each.id for each in fetched])
            free = [each for each, is_leased in zip(fetched, busy, strict=True) if not is_leased]
            yield free, left
            done = free
        finally:
            self._settle(fetched, done={each.message.tag for each in done})

    def _fetch(
        self, queue: Declaration, limit: int, cursor: str | None, deadline_ms: int | None
    ) -> tuple[list[UnackedMessage], int]:
        name = topology.queue_name(queue.name)
        fetched: list[UnackedMessage] = []
        is_abandoned = False

        def abandon() -> None:
            # The steps go on after their caller has left, and would keep the messages unacked.
            nonlocal is_abandoned
            is_abandoned = True
            while fetched:
                if (each := fetched.pop(0)).channel.open:
                    each.channel.requeue(each.message.tag)

        def steps(connection: RabbitMQConnection) -> Steps[tuple[list[UnackedMessage], int]]:
            yield from topology.declare(connection, queue, store=self._store.alias)
            channel = yield from connection.browse_channel()
            if cursor is None:
                _, left, _ = yield channel.declare_passive(name)
                left = left or (yield from connection.count_or_fail(name))
            else:
                left = int(cursor)
            fetched.clear()  # these steps are repeated if the broker closes the channel
            for reply in [channel.get(name) for _ in range(min(limit, left))]:
                message = yield reply
                if message is not None:
                    fetched.append(UnackedMessage(channel, message, messages.id_of(message)))
                if is_abandoned:
                    abandon()
            return fetched, left

        try:
            return topology.run_on_consumer(
                self._store, queue, steps, needs_queue=True, deadline_ms=deadline_ms
            )
        except BaseException:
            self._store.call_soon(abandon)
            raise

    def _settle(self, fetched: Sequence[UnackedMessage], *, done: Set[int]) -> None:
        def send() -> None:
            for each in fetched:
                if each.message.tag in done:
                    each.channel.ack(each.message.tag)
                else:
                    each.channel.requeue(each.message.tag)

        self._store.call_soon(send)


def _step_result(done: int, fetched: Sequence[UnackedMessage], left: int) -> BulkStepResult:
    left -= len(fetched)
    return BulkStepResult(done, str(left) if fetched and left > 0 else None)
