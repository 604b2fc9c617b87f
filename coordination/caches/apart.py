"""Calls outside the caller's transaction: in another thread, with its context and tenant."""

from collections.abc import Callable
from typing import TypeVar

from django.db import connections

from coordination.connections.renewing import without_pool
from coordination.threads import Threads, bind

THREADS = 4

T = TypeVar("T")
_threads = Threads("cache-apart", of_each=THREADS)


def apart(call: Callable[[], T], *, using: str) -> T:
    """`call()` on a connection of its own to a database, not in the transaction that is open."""
    return _threads.executor(using).submit(_without_pool, bind(call), using).result()


def _without_pool(call: Callable[[], T], using: str) -> T:
    # Each waiting caller holds a pooled connection, so together they may hold all of them.
    connections[using] = without_pool(using)
    return tidy(call)


def tidy(call: Callable[[], T]) -> T:
    """`call()`, in a thread for whose connections no request's end sees to."""
    try:
        return call()
    finally:
        connections.close_all()
