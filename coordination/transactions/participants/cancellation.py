"""Stop the inline branches of a transaction whose async caller was cancelled.

A thread cannot be interrupted, so it checks for the cancellation before each step towards a commit.
"""

from collections.abc import Callable
from contextvars import ContextVar


class Cancellation(BaseException):
    """The caller's task was cancelled. This is not an Exception, which would be a no vote."""


_is_cancelled: ContextVar[Callable[[], bool]] = ContextVar("concord_cancelled", default=bool)


def run[T](call: Callable[[], T], *, is_cancelled: Callable[[], bool]) -> T:
    """Run `call`, in which `check` raises once `is_cancelled()` is true."""
    previous = _is_cancelled.get()
    try:
        _is_cancelled.set(is_cancelled)
        return call()
    finally:
        _is_cancelled.set(previous)


def check() -> None:
    """Raise Cancellation if the caller of the running transaction was cancelled."""
    if _is_cancelled.get()():
        raise Cancellation
