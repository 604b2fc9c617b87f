"""Marks the messages without which a task that was accepted earlier could not finish.

A Redis store that rejects new messages, because it could forget them, still takes these.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_is_finishing: ContextVar[bool] = ContextVar("concord_accepted_work", default=False)


@contextmanager
def finishing() -> Iterator[None]:
    """Mark the messages that the `with` block publishes."""
    token = _is_finishing.set(True)
    try:
        yield
    finally:
        _is_finishing.reset(token)


def is_finishing() -> bool:
    """Return whether the caller runs inside `finishing()`."""
    return _is_finishing.get()
