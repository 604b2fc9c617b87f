"""Raises an exception at any chosen function call, as a signal handler could."""

import itertools
import sys
from collections.abc import Callable
from types import FrameType, ModuleType

from tests.support.runtime.garbage import without_collection


class Interrupted(BaseException):
    """The simulated exception of a signal handler."""


@without_collection()
def is_interrupted(act: Callable[[], object], module: ModuleType, call: int) -> bool:
    """Interrupt `act` at its n-th call into `module`. Return whether it made that many calls."""
    calls, reached = itertools.count(1), False

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal reached
        if event == "call" and frame.f_code.co_filename == module.__file__:
            reached = next(calls) == call
            if reached:
                raise Interrupted  # this also turns the profiler off

    sys.setprofile(interrupt)
    try:
        act()
    except Interrupted:
        return True
    finally:
        sys.setprofile(None)
    assert not reached, "the code swallowed the exception"
    return False
