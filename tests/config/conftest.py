"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.make_up import up

__all__ = ["own_redis", "up"]
