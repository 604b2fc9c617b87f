"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.django_tasks.follow_up_tasks import after, declare
from tests.support.django_tasks.task_queues import name
from tests.support.locks.zookeeper_store import root, use
from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)

__all__ = [
    "after",
    "declare",
    "name",
    "own_redis",
    "postgresql_queues",
    "rabbitmq_queues",
    "redis_queues",
    "root",
    "sqlite_queues",
    "use",
]
