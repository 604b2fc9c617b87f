"""Recognizes the errors of a Redis that responds, but rejects writes."""

import re
from typing import Final

# redis-py removes the codes OOM and READONLY from its messages, so those are matched by their text.
_WRITE_REJECTION: Final = re.compile(
    "not allowed when used memory|against a read only replica|MISCONF |NOREPLICAS "
)


def is_write_rejection(error: str) -> bool:
    """Return whether the error says that Redis is full, is a replica or cannot store changes."""
    return _WRITE_REJECTION.search(error) is not None
