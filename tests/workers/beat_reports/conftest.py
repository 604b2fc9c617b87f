"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.mariadb import mariadb

__all__ = ["mariadb"]
