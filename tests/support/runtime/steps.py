"""Code shared by the programs that the runtime tests start in other processes."""

import threading
import traceback

from django.conf import settings

from coordination.runtime import clock

WAIT_S = 30
"""A generous timeout in seconds, because the machine may be busy."""


def lock_stores():
    return [each for each in settings.COORDINATION["STORES"] if each != "rabbitmq"]


def queue_stores():
    return [each for each in settings.COORDINATION["STORES"] if each != "zookeeper"]


def wait_until(condition):
    until = clock.monotonic() + WAIT_S
    while not condition():
        assert clock.monotonic() < until, "the condition never held"
        threading.Event().wait(0.02)


def failures_of(step, store):
    try:
        step(store)
    except Exception:  # noqa: BLE001
        return {f"{step.__name__} on {store}": traceback.format_exc()}
    return {}
