"""Reads a RabbitMQ queue's depth for the auditor, with the number of messages that have left it."""

from __future__ import annotations

from coordination.connections.rabbitmq.store import (
    NOT_FOUND,
    RabbitMQConnection,
    RabbitMQRefused,
    RabbitMQStore,
    Steps,
)
from coordination.queues.core import declarations
from coordination.queues.core.message_counts import QueueDepth
from coordination.queues.stores import defaults
from coordination.queues.stores.rabbitmq import topology
from coordination.queues.stores.rabbitmq.redis_delivery_state import RedisDeliveryState


class RabbitMQDepthReader:
    """Reads the depths of one store's queues. `DepthReader` documents the operations."""

    def __init__(self, store: RabbitMQStore, state: RedisDeliveryState) -> None:
        self.alias = store.alias
        self._store, self._state = store, state
        self._dead_letter_queues: dict[str, str | None] = {}

    def names(self) -> list[str]:
        return sorted({*self._state.names(), *filter(None, self._dead_letter_queues.values())})

    def depth(self, queue: str) -> QueueDepth | None:
        self._dead_letter_queues[queue] = self._state.dead_letter_queue(queue)
        before = self._state.outflow(queue)
        if (counts := self._ready_and_consumers(queue)) is None:
            return None
        (ready, consumers), after = counts, self._state.outflow(queue)
        is_unknown = (consumers and not after.prefetch) or before.at_us < after.browsed_until_us
        return QueueDepth(
            at_us=before.at_us,
            ready=ready,
            received_before=before.received,
            received=after.received,
            prefetched_max=None if is_unknown else consumers * after.prefetch,
            untracked_until_us=after.untracked_until_us,
        )

    def _ready_and_consumers(self, queue: str) -> tuple[int, int] | None:
        name = topology.queue_name(queue)

        def steps(connection: RabbitMQConnection) -> Steps[tuple[int, int] | None]:
            # Use a separate channel, because the broker closes it if the queue does not exist.
            channel = yield from connection.channel()
            try:
                _, ready, consumers = yield channel.declare_passive(name)
            except RabbitMQRefused as error:
                if error.status == NOT_FOUND and "no queue" in (error.reason or ""):
                    return 0, 0
                raise
            yield channel.send_close()
            # A queue that is slow or down reports zeros too.
            if ready == consumers == 0 and (yield from connection.count_or_fail(name)):
                return None
            return ready, consumers

        declaration = declarations.initial(queue, {}, defaults=defaults.default_fields())
        return topology.run_on_consumer(self._store, declaration, steps, needs_queue=True)
