"""Recognizes the errors of a server that responds, but rejects writes."""

import re
from typing import Final

# redis-py removes the codes OOM, READONLY and NOPERM from its messages.
_REDIS_FULL: Final = "not allowed when used memory"
_WRITE_REJECTION: Final = re.compile(
    f"{_REDIS_FULL}|against a read only replica|MISCONF |NOREPLICAS "
    "|read-only|during recovery|synchronous standby|disk is full|blocks publishers|QuotaExceeded"
    "|NotReadOnlyCall"
)
_DENIAL: Final = re.compile(
    "NOPERM|no permissions to run|permission denied for|NoAuth|access to exchange"
)


def is_denial(error: str) -> bool:
    """Return whether the error says that the account lacks a permission."""
    return _DENIAL.search(error) is not None


def is_redis_full(error: str) -> bool:
    """Return whether the error says that Redis has reached its `maxmemory`."""
    return _REDIS_FULL in error


def is_write_rejection(error: str) -> bool:
    """Return whether the error says that the server is full or read-only, or denies a write."""
    return _WRITE_REJECTION.search(error) is not None or is_denial(error)
