"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.mariadb import mariadb
from tests.support.connections.mysql_program import run_on_mysql
from tests.support.connections.own_redis import own_redis
from tests.support.connections.pgbouncer import pool
from tests.support.connections.pool_statements import statements
from tests.support.contexts.fixtures import context_servers, contexts
from tests.support.contexts.isolation import default_level
from tests.support.django_tasks.follow_up_tasks import after
from tests.support.django_tasks.task_queues import anywhere, backend, database, name, worker
from tests.support.queues.stores import postgresql_queues, redis_queues, sqlite_queues

__all__ = [
    "after",
    "anywhere",
    "backend",
    "context_servers",
    "contexts",
    "database",
    "default_level",
    "mariadb",
    "name",
    "own_redis",
    "pool",
    "postgresql_queues",
    "redis_queues",
    "run_on_mysql",
    "sqlite_queues",
    "statements",
    "worker",
]
