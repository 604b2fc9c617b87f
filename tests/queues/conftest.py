"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.mariadb import mariadb
from tests.support.connections.mysql_program import run_on_mysql
from tests.support.connections.own_redis import own_redis
from tests.support.connections.pool_statements import statements
from tests.support.dashboard.queues import emptied
from tests.support.queues.effects import effects
from tests.support.queues.observation import any_store, database_only, redis_only, sqlite_only
from tests.support.queues.postgresql_sessions import connect
from tests.support.queues.postgresql_store import proxy, store
from tests.support.queues.rabbitmq_store import configured, node, q
from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)
from tests.support.transactions.crashes.outages import die_at
from tests.support.transactions.spans import traced

__all__ = [
    "any_store",
    "configured",
    "connect",
    "database_only",
    "die_at",
    "effects",
    "emptied",
    "mariadb",
    "node",
    "own_redis",
    "postgresql_queues",
    "proxy",
    "q",
    "rabbitmq_queues",
    "redis_only",
    "redis_queues",
    "run_on_mysql",
    "sqlite_only",
    "sqlite_queues",
    "statements",
    "store",
    "traced",
]
