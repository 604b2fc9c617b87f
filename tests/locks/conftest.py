"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.own_zookeeper import own_zookeeper
from tests.support.connections.pgbouncer import pool
from tests.support.contexts.fixtures import context_servers, contexts
from tests.support.guarded.installing import app, on_postgresql
from tests.support.locks.lock_stores import (
    postgresql_locks,
    redis_locks,
    sqlite_locks,
    zookeeper_locks,
)
from tests.support.locks.notifications import without_polling
from tests.support.locks.postgresql_locks import proxy
from tests.support.locks.redis_locks import durable
from tests.support.locks.zookeeper_ensemble import _servers, ensemble
from tests.support.locks.zookeeper_store import root, threads, use
from tests.support.transactions.crashes.outages import die_at

__all__ = [
    "_servers",
    "app",
    "context_servers",
    "contexts",
    "die_at",
    "durable",
    "ensemble",
    "on_postgresql",
    "own_redis",
    "own_zookeeper",
    "pool",
    "postgresql_locks",
    "proxy",
    "redis_locks",
    "root",
    "sqlite_locks",
    "threads",
    "use",
    "without_polling",
    "zookeeper_locks",
]
