"""Fixtures for every queue store and counter store that a transaction can use."""

import pytest

from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)
from tests.support.transactions.effects import Effect, effect_of

__all__ = ["postgresql_queues", "rabbitmq_queues", "redis_queues", "sqlite_queues"]

COUNTERS = [
    "counter-redis",
    "counter-database",
    "counter-plain",
    "counter-sqlite",
    "counter-zookeeper",
]
QUEUES = ["queue-redis", "queue-database", "queue-plain", "queue-sqlite", "queue-rabbitmq"]


@pytest.fixture(params=[*COUNTERS, *QUEUES])
def effect(request: pytest.FixtureRequest, transactional_db: None) -> Effect:
    """Provide a counter or a queue on each store."""
    return effect_of(request)


# RabbitMQ queues have no user-defined bound.
@pytest.fixture(params=[*COUNTERS, *QUEUES[:-1]])
def bounded(request: pytest.FixtureRequest, transactional_db: None) -> Effect:
    """Provide a counter or a queue with capacity for exactly one addition or message."""
    made = effect_of(request)
    made.room = 1
    return made


# On a PostgreSQL that prepares, a second transaction would wait for the row.
@pytest.fixture(params=[each for each in (*COUNTERS, *QUEUES[:-1]) if "database" not in each])
def held(request: pytest.FixtureRequest, transactional_db: None) -> Effect:
    """Like `bounded`, but only on stores that reserve capacity instead of locking rows."""
    made = effect_of(request)
    made.room = 1
    return made
