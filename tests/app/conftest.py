"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.unconfigured_postgresql import unconfigured
from tests.support.queues.stores import postgresql_queues, sqlite_queues

__all__ = ["own_redis", "postgresql_queues", "sqlite_queues", "unconfigured"]
