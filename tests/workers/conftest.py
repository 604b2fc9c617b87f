"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own, own_redis
from tests.support.connections.pgbouncer import pool
from tests.support.queues.rabbitmq_store import configured, node

__all__ = ["configured", "node", "own", "own_redis", "pool"]
