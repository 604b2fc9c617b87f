"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.celery_rows import celery_outbox
from tests.support.connections.own_redis import own_redis
from tests.support.http.peer_projects import ours
from tests.support.locks.lock_stores import (
    postgresql_locks,
    redis_locks,
    sqlite_locks,
    zookeeper_locks,
)

__all__ = [
    "celery_outbox",
    "ours",
    "own_redis",
    "postgresql_locks",
    "redis_locks",
    "sqlite_locks",
    "zookeeper_locks",
]
