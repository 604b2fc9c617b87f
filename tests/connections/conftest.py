"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.mariadb import mariadb
from tests.support.connections.own_redis import own_redis, tls_url
from tests.support.connections.pgbouncer import pool
from tests.support.connections.redis_sentinel import location, replica
from tests.support.connections.unconfigured_postgresql import unconfigured
from tests.support.django_tasks.task_queues import name
from tests.support.locks.notifications import without_polling
from tests.support.locks.zookeeper_store import root, use
from tests.support.queues.rabbitmq_store import configured, node, q
from tests.support.queues.stores import rabbitmq_queues
from tests.support.runtime.injected_errors import fail_once

__all__ = [
    "configured",
    "fail_once",
    "location",
    "mariadb",
    "name",
    "node",
    "own_redis",
    "pool",
    "q",
    "rabbitmq_queues",
    "replica",
    "root",
    "tls_url",
    "unconfigured",
    "use",
    "without_polling",
]
