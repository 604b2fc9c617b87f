"""Runs one function in a forked child that never returns to pytest."""

import logging
import os
from collections.abc import Callable
from contextlib import ExitStack


def fork(work: Callable[[], bool]) -> int:
    """Run ``work`` in a child and return its pid."""
    with ExitStack() as locks:
        # If a thread were writing a log line, that file's buffer would stay locked in the child.
        for handler in logging.root.handlers:
            handler.acquire()
            locks.callback(handler.release)
        child = os.fork()
        if child != 0:
            return child
        locks.pop_all()  # Python has reset the handlers' own locks
    code = 1
    try:
        code = 0 if work() else 1
    finally:
        os._exit(code)


def succeeded(child: int) -> bool:
    """Wait for the child to exit, and return whether its function returned True."""
    _, status = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(status) == 0
