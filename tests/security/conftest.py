"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.certificates import certificates
from tests.support.connections.own_redis import own_redis
from tests.support.django_tasks.task_queues import backend
from tests.support.queues.stores import rabbitmq_queues, sqlite_queues
from tests.support.security.key_rotation import empty_stores, use_keys

__all__ = [
    "backend",
    "certificates",
    "empty_stores",
    "own_redis",
    "rabbitmq_queues",
    "sqlite_queues",
    "use_keys",
]
