"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.redis_sentinel import replica
from tests.support.counters.counter_stores import sqlite_counters
from tests.support.observing.event_cap import event_cap
from tests.support.transactions.crashes.outages import die_at

__all__ = ["die_at", "event_cap", "own_redis", "replica", "sqlite_counters"]
