"""Starting a background thread while a signal handler raises."""

import sys
import threading

import pytest

from coordination import runtime
from tests.support.waiting import DEADLINE_S


def test_the_caller_gets_the_exception_of_the_signal_handler():
    is_running = threading.Event()

    def interrupt(_frame, event, function):
        if event == "c_return" and function.__name__.startswith("start_"):
            is_running.wait(DEADLINE_S)
            raise InterruptedError

    try:
        with pytest.raises(InterruptedError):
            sys.setprofile(interrupt)
            runtime.start_thread(is_running.set, "interrupted")
    finally:
        sys.setprofile(None)
