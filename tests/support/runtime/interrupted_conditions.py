"""Simulates a signal handler that raises just after a condition's lock was acquired."""

import contextlib
import threading
from collections.abc import Iterator

import pytest


@contextlib.contextmanager
def interrupted_conditions() -> Iterator[None]:
    """Interrupt the main thread whenever it enters a `threading.Condition`."""
    enter = threading.Condition.__enter__

    def interrupted(condition: threading.Condition) -> bool:
        entered = enter(condition)
        if threading.current_thread() is threading.main_thread():
            raise InterruptedError
        return entered

    with pytest.MonkeyPatch.context() as patched, contextlib.suppress(InterruptedError):
        patched.setattr(threading.Condition, "__enter__", interrupted)
        yield
