"""A thread of the operating system in a process that gevent has patched."""

import sys
from collections.abc import Callable


def repeat(step: Callable[[], bool], *, interval_s: float) -> None:
    """Call `step` at this interval until it returns False, even while no greenlet can run.

    `step` must share no socket and no lock with greenlets. The thread does not survive a fork.
    """
    monkey = sys.modules["gevent.monkey"]
    sleep = monkey.get_original("time", "sleep")

    def run() -> None:
        sleep(interval_s)
        while step():
            sleep(interval_s)

    monkey.get_original("_thread", "start_new_thread")(run, ())
