"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.pgbouncer import pool
from tests.support.security.key_rotation import empty_stores, use_keys

__all__ = ["empty_stores", "pool", "use_keys"]
