"""The fixtures of the tests that run Django's tasks on every store."""

from tests.support.django_tasks.follow_up_tasks import after, declare
from tests.support.django_tasks.task_queues import (
    anywhere,
    backend,
    database,
    every_store,
    name,
    worker,
)
from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)

__all__ = [
    "after",
    "anywhere",
    "backend",
    "database",
    "declare",
    "every_store",
    "name",
    "postgresql_queues",
    "rabbitmq_queues",
    "redis_queues",
    "sqlite_queues",
    "worker",
]
