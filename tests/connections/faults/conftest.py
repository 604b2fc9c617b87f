"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.own_redis import own

__all__ = ["own"]
