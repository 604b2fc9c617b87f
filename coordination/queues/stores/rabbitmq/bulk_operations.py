"""Browses dead letters, requeues them (redrive) and deletes messages (purge) on RabbitMQ.

All work from the head of the queue, and handle only as many messages as were ready at the start.
Each message stays unacked while it is handled, and is requeued if the step fails.
"""

from __future__ import annotations

import itertools
import queue as thread_queues
import time
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress

from coordination.connections.rabbitmq.store import (
    AmqpMessage,
    Channel,
    ConfirmStatus,
    RabbitMQConnection,
    RabbitMQStore,
    Steps,
)
from coordination.exceptions import StoreUnavailable
from coordination.queues.core.types import BATCH_MAX, BulkStepResult, Declaration
from coordination.queues.stores.rabbitmq import messages, topology
from coordination.queues.stores.rabbitmq.delivery_state import DeliveryState
from coordination.queues.stores.rabbitmq.messages import UnackedMessage
from coordination.queues.stores.rabbitmq.publisher import ConfirmingPublisher
from coordination.runtime.clock import monotonic

REQUEUE_POLL_S = 0.1
SMALL_BATCH = 100
BROWSE_MAX, BROWSE_BYTES_MAX = 25_000, 64 * 2**20
"""How much of a queue's head is read, because all of it stays unacked until the end."""


class RabbitMQBulkOperations:
    """Runs the steps of redrives and purges."""

    def __init__(
        self, store: RabbitMQStore, publisher: ConfirmingPublisher, state: DeliveryState
    ) -> None:
        self._store = store
        self._publisher = publisher
        self._state = state

    def browse(self, queue: Declaration, *, until_id: str = "") -> list[UnackedMessage]:
        """Fetch the messages at the head of the queue, and requeue them.

        AMQP has no other way to read a message. Stop early after the message `until_id`.
        """
        length = self._count_ready(queue)
        held: list[UnackedMessage] = []
        size = 0
        # `Empty` means that another consumer has taken the rest.
        with self._reader(queue) as read, suppress(thread_queues.Empty):
            while (left := min(length, BROWSE_MAX) - len(held)) and size < BROWSE_BYTES_MAX:
                fitting = (BROWSE_BYTES_MAX - size) * len(held) // (size + 1)
                for each in read(min(left, BATCH_MAX, max(fitting, SMALL_BATCH))):
                    held.append(each)
                    size += len(each.message.body)
                if until_id and any(each.id == until_id for each in held):
                    break
        # The broker does not confirm a requeue, and the next call would take the queue for shorter.
        until = monotonic() + self._store.deadline_ms / 1000
        while self._count_ready(queue) < length and monotonic() < until:
            time.sleep(REQUEUE_POLL_S)
        # Each read counts towards the broker's delivery limit, and a copy starts at zero.
        is_worn = any(messages.needs_republish(each.message) for each in held)
        cursor = str(len(held)) if is_worn else None
        while cursor:
            _, cursor = self.step(
                queue, queue, lambda _: False, op="", limit=SMALL_BATCH, cursor=cursor
            )
        return held

    def _count_ready(self, queue: Declaration) -> int:
        return self._fetch(queue, 0, None, None)[1]

    @contextmanager
    def _reader(self, queue: Declaration) -> Iterator[Callable[[int], Iterator[UnackedMessage]]]:
        """Yield a function that receives a number of messages. All are requeued after the block.

        It starts a consumer, because each `basic.get` waits for a write to the broker's disk.
        """
        arrived: thread_queues.SimpleQueue[UnackedMessage] = thread_queues.SimpleQueue()
        deadline_ms, numbers = self._store.deadline_ms, itertools.count()
        channel: Channel = topology.run_on_consumer(self._store, queue, RabbitMQConnection.channel)
        channel.on_delivery = lambda each: arrived.put(messages.received(channel, each))

        def read(count: int) -> Iterator[UnackedMessage]:
            def steps(_connection: RabbitMQConnection) -> Steps[None]:
                channel.set_prefetch(count)
                yield channel.consume(topology.queue_name(queue.name), f"browse-{next(numbers):03}")

            self._state.announce_removal(queue.name, deadline_ms=deadline_ms, browses=True)
            topology.run_on_consumer(self._store, queue, steps, needs_queue=True)
            return (arrived.get(timeout=deadline_ms / 1000) for _ in range(count))

        def close() -> None:
            channel.send_close()

        try:
            yield read
        finally:
            self._store.call_soon(close)

    def step(
        self,
        source: Declaration,
        to: Declaration | None,
        includes: Callable[[UnackedMessage], bool],
        *,
        op: str,
        limit: int,
        cursor: str | None,
        deadline_ms: int | None = None,
    ) -> BulkStepResult:
        """Examine up to `limit` messages at the head of `source`, as one step of an operation.

        Move those that `includes` accepts to `to` and reset their attempts, or delete them if `to`
        is None. Republish the others at the end of `source`. Raises QueueFull or Unroutable if
        nothing was moved.
        """
        with self._unacked_batch(source, limit, cursor, deadline_ms) as (fetched, left):
            matching = [each for each in fetched if includes(each)]
            if to is None:
                # If the broker misses the acks, the redelivered messages are dropped.
                keys = [each.key for each in matching if each.message.id]
                self._state.mark_done(source.name, keys, op=op)
            elif matching:
                # Reset the source too, so that a message that returns there starts with no
                # attempts.
                for name in (to.name, source.name):
                    self._state.reset_attempts(name, [each.key for each in matching])
                copies = [
                    messages.fresh_copy(each.message, each.id, to=to.name) for each in matching
                ]
                self._publish(to, copies, deadline_ms)
            self._republish(source, [each for each in fetched if not includes(each)], deadline_ms)
        return _step_result(len(matching), fetched, left)

    def _republish(
        self, queue: Declaration, kept: Sequence[UnackedMessage], deadline_ms: int | None
    ) -> None:
        if copies := [messages.exact_copy(each.message, each.id, to=queue.name) for each in kept]:
            self._publish(queue, copies, deadline_ms)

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
        self._state.announce_removal(queue.name, deadline_ms=deadline_ms or self._store.deadline_ms)
        fetched, left = self._fetch(queue, limit, cursor, deadline_ms)
        if left and not fetched and self._state.may_be_browsed(queue.name):
            raise StoreUnavailable(
                f"The dashboard is reading the messages of queue {queue.name!r}. Try again later.",
                name=queue.name,
                store=self._store.alias,
            )
        done: list[UnackedMessage] = []
        try:
            # After a lost connection, the broker offers messages that a consumer still processes.
            busy = self._state.in_flight(queue.name, [each.key for each in fetched])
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
                    fetched.append(messages.received(channel, message))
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
