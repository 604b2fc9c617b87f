"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.unconfigured_postgresql import unconfigured

__all__ = ["unconfigured"]
