"""A program whose lock waits are interrupted by a signal handler, as by Celery's soft time limit.

It prints its counts as JSON.
"""

import faulthandler
import json
import random
import sys
import threading
import time

import django
import pytest

from tests.support.runtime.interrupt_timer import Interrupted, InterruptTimer
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

SPREAD_S = 0.008
"""The first wait is interrupted within this time of its start, so while it sends or reads."""


def main(seconds: float) -> None:
    faulthandler.dump_traceback_later(20 + seconds, exit=True)
    django.setup()
    timer = InterruptTimer()
    ends_at, counts = time.monotonic() + seconds, {"interrupted": 0, "granted": 0}
    spread_s = SPREAD_S
    while time.monotonic() < ends_at or min(counts.values()) <= 20:
        # Use a new name each time: an interrupted grant stays held until its lease expires.
        outcome = once(timer, f"interrupted-{random.getrandbits(64):x}", spread_s)
        counts[outcome] += 1
        # Follow the machine's speed, so that the signals cover a wait from its start to its end.
        spread_s *= 1.05 if outcome == "interrupted" else 0.9
    from tests.support.locks.notifications import skip_regular_heartbeats

    skip_regular_heartbeats(pytest.MonkeyPatch())
    print(json.dumps(counts | {"woken": sum(is_woken() for _ in range(5))}))


def once(timer: InterruptTimer, name: str, spread_s: float) -> str:
    """Wait for a lock that another thread releases, unless the signal comes first."""
    from coordination import lock

    held = lock(name, renew=False).acquire(wait=0)
    assert held is not None
    helper = threading.Timer(SPREAD_S / 2 * random.random(), held.release)
    helper.start()
    try:
        try:
            timer.start(spread_s * random.random() + 1e-5)
            lock(name, renew=False).acquire(wait=5)
        finally:
            timer.cancel()
    except Interrupted:
        return "interrupted"
    finally:
        helper.join()
    return "granted"


def is_woken() -> bool:
    """Return whether a release wakes another waiter in this process."""
    from coordination import lock

    name = f"woken-{random.getrandbits(64):x}"
    first = lock(name, renew=False).acquire(wait=0)
    assert first is not None
    waiter = threading.Thread(
        target=lambda: lock(name, renew=False).acquire(wait=None).release(), daemon=True
    )
    waiter.start()
    until(lambda: lock(name).info().waiters)
    pass_time(0.1)  # so that the waiter has subscribed
    first.release()
    waiter.join(BEFORE_EXPIRY_S)
    return not waiter.is_alive()


if __name__ == "__main__":
    main(float(sys.argv[1]))
