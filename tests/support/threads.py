"""Run calls in several threads for contention tests, and close their database connections."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from django.db import connections


def at_once[T](*calls: Callable[[], T]) -> list[T]:
    """Start all calls together, each in its own thread, and return their results in order."""
    start = threading.Barrier(len(calls))

    def run(call: Callable[[], T]) -> T:
        start.wait(30)
        return disconnected(call)

    with ThreadPoolExecutor(len(calls)) as threads:
        return [future.result() for future in [threads.submit(run, call) for call in calls]]


def disconnected[T](call: Callable[[], T]) -> T:
    """Run a call, then close the database connections that it opened in this thread."""
    try:
        return call()
    finally:
        connections.close_all()
