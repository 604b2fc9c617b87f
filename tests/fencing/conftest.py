"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.caches.encryption_keys import use_keys
from tests.support.connections.own_redis import own_redis
from tests.support.guarded.installing import app, on_postgresql
from tests.support.locks.observers import own

__all__ = ["app", "on_postgresql", "own", "own_redis", "use_keys"]
