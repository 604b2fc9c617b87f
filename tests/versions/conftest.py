"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.caches.encryption_keys import use_keys
from tests.support.connections.own_redis import own_redis
from tests.support.transactions.block.writes import block_on

__all__ = ["block_on", "own_redis", "use_keys"]
