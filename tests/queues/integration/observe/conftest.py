"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.queues.observation import own

__all__ = ["own"]
