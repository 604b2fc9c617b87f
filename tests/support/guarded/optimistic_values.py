"""Reads and writes optimistic values in tests."""

from typing import Any

from coordination import optimistic
from tests.support.threads import at_once


def write(store: str, name: str, value: Any) -> None:
    optimistic.run(lambda a: a.set(value), name, using=store, retries=1000)


def write_elsewhere(store: str, name: str, value: Any) -> None:
    """Write and commit the value on a separate connection."""
    at_once(lambda: write(store, name, value))


def read(store: str, name: str) -> tuple[Any, int]:
    return optimistic.run(lambda a: (a.value, a.version), name, using=store)
