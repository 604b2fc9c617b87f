"""Lists the implementations that the queue benchmarks compare."""

from collections.abc import Mapping

from bench.queues.implementation import QueueImplementation


def groups() -> Mapping[str, list[QueueImplementation]]:
    """Return the implementations grouped by server."""
    # Imported late, because the implementations need Django to be set up.
    from bench.queues import concord, database_peers, rabbitmq_peers, redis_peers, task_peers

    return {
        "Redis": [*redis_peers.IMPLEMENTATIONS, *task_peers.ON_REDIS, *concord.ON_REDIS],
        "RabbitMQ": [
            *rabbitmq_peers.IMPLEMENTATIONS,
            *task_peers.ON_RABBITMQ,
            *concord.ON_RABBITMQ,
        ],
        "PostgreSQL": [
            *database_peers.IMPLEMENTATIONS,
            *task_peers.ON_POSTGRESQL,
            *concord.ON_DATABASES,
        ],
    }
