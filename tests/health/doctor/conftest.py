"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own_redis
from tests.support.connections.unconfigured_postgresql import unconfigured

__all__ = ["own_redis", "unconfigured"]
