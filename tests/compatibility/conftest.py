"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.queues.rabbitmq_store import configured, node, q

__all__ = ["configured", "node", "q"]
