"""Deletes the queues and exchanges of a test's namespace."""

from collections.abc import Iterable

from amqp import spec

from coordination.connections.rabbitmq import RabbitMQStore, Role, Steps, Wire


def delete(store: RabbitMQStore, *, queues: Iterable[str], exchanges: Iterable[str]) -> None:
    """Delete them, with their messages. Raises StoreUnavailable or OutcomeUnknown."""

    def steps(wire: Wire) -> Steps[None]:
        channel = yield from wire.channel()
        for queue in queues:
            yield channel.ask(spec.Queue.Delete, "Bsbbb", 0, queue, False, False, False)
        for exchange in exchanges:
            yield channel.ask(spec.Exchange.Delete, "Bsbb", 0, exchange, False, False)
        yield channel.close_it()

    # Each quorum queue is a Raft cluster that has to be stopped.
    store.run(steps, role=Role.PUBLISH, deadline_ms=max(store.deadline_ms, 30_000))
