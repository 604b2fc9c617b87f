"""Deletes the RabbitMQ queues and exchanges that a test, or a test run, has created."""

from collections.abc import Iterable

from coordination.connections.rabbitmq.store import (
    ConnectionRole,
    RabbitMQConnection,
    RabbitMQStore,
    Steps,
)


def delete(store: RabbitMQStore, *, queues: Iterable[str], exchanges: Iterable[str]) -> None:
    """Delete the queues, with their messages, and the exchanges.

    Raises StoreUnavailable or OutcomeUnknown.
    """

    def steps(connection: RabbitMQConnection) -> Steps[None]:
        channel = yield from connection.channel()
        for queue in queues:
            yield channel.delete(queue)
        for exchange in exchanges:
            yield channel.delete_exchange(exchange)
        yield channel.send_close()

    # Each quorum queue is a Raft cluster that has to be stopped.
    store.run(steps, role=ConnectionRole.PUBLISH, deadline_ms=max(store.deadline_ms, 30_000))
