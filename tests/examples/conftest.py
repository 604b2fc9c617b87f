"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own, own_redis

__all__ = ["own", "own_redis"]
