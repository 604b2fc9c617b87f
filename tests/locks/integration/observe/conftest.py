"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.locks.observers import own

__all__ = ["own"]
