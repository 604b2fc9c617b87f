"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.own_zookeeper import own_zookeeper
from tests.support.counters.counter_observing import own
from tests.support.counters.counter_stores import (
    database_counters,
    redis_counters,
    sqlite_counters,
    zookeeper_counters,
)
from tests.support.locks.zookeeper_store import root
from tests.support.transactions.crashes.outages import die_at

__all__ = [
    "database_counters",
    "die_at",
    "own",
    "own_redis",
    "own_zookeeper",
    "redis_counters",
    "root",
    "sqlite_counters",
    "zookeeper_counters",
]
