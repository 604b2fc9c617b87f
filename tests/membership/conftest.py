"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.own_zookeeper import own_zookeeper

__all__ = ["own_redis", "own_zookeeper"]
