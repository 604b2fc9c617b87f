"""A program whose lock waits are interrupted by a signal handler, as by Celery's soft time limit.

It prints its counts as JSON.
"""

import faulthandler
import json
import random
import signal
import sys
import threading
import time
from types import FrameType

import django

SPREAD_S = 0.008
"""A wait is interrupted within this time of its start, so while it sends or while it reads."""


class Interrupted(Exception):
    """Raised by the signal handler."""


def interrupt(_number: int, _frame: FrameType | None) -> None:
    raise Interrupted


def main(seconds: float) -> None:
    faulthandler.dump_traceback_later(20 + seconds, exit=True)
    django.setup()
    signal.signal(signal.SIGALRM, interrupt)
    until, counts = time.monotonic() + seconds, {"interrupted": 0, "granted": 0}
    while time.monotonic() < until:
        # Use a new name each time: an interrupted grant stays held until its lease expires.
        counts[once(f"interrupted-{random.getrandbits(64):x}")] += 1
    print(json.dumps(counts | {"slowest_s": max(woken_after() for _ in range(5))}))


def once(name: str) -> str:
    """Wait for a lock that another thread releases, unless the signal comes first."""
    from coordination import lock

    held = lock(name, renew=False).acquire(wait=0)
    assert held is not None
    helper = threading.Timer(SPREAD_S / 2 * random.random(), held.release)
    helper.start()
    try:
        try:
            signal.setitimer(signal.ITIMER_REAL, SPREAD_S * random.random() + 1e-5)
            lock(name, renew=False).acquire(wait=5)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    except Interrupted:
        return "interrupted"
    finally:
        helper.join()
    return "granted"


def woken_after() -> float:
    """Return how long after a release another waiter in this process gets the lock."""
    from coordination import lock

    name, acquired_at = f"woken-{random.getrandbits(64):x}", list[float]()
    first = lock(name, renew=False).acquire(wait=0)
    assert first is not None

    def second() -> None:
        granted = lock(name, renew=False).acquire(wait=10)
        acquired_at.append(time.monotonic())
        assert granted is not None
        granted.release()

    waiter = threading.Thread(target=second)
    waiter.start()
    while not lock(name).info().waiters:
        waiter.join(0.01)
    # Give the waiter time to subscribe.
    waiter.join(0.1)
    released_at = time.monotonic()
    first.release()
    waiter.join()
    return acquired_at[0] - released_at


if __name__ == "__main__":
    main(float(sys.argv[1]))
