"""Code shared by the programs that the runtime tests start in other processes."""

import traceback

from django.conf import settings

WAIT_S = 30
"""A generous timeout in seconds, because the machine may be busy."""


def lock_stores():
    return [each for each in settings.COORDINATION["STORES"] if each != "rabbitmq"]


def queue_stores():
    return [each for each in settings.COORDINATION["STORES"] if each != "zookeeper"]


def failures_of(step, store):
    try:
        step(store)
    except Exception:  # noqa: BLE001
        return {f"{step.__name__} on {store}": traceback.format_exc()}
    return {}
