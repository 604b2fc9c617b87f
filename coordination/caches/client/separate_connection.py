"""Runs a cache's database work on a separate connection, outside the caller's transaction.

The work runs in another thread, which uses the same django-tenants tenant as the caller.
"""

from collections.abc import Callable

from django.db import connections

from coordination.connections.django_db import patches
from coordination.connections.django_db.lifecycle import without_pool
from coordination.connections.thread_pools import StoreThreadPools, bind

THREADS = 4

_threads = StoreThreadPools("cache-apart", max_workers=THREADS)


def run_outside_transaction[T](call: Callable[[], T], *, using: str) -> T:
    """Return `call()`, run on a separate connection to the database `using`."""
    return _threads.executor(using).submit(_run_without_pool, bind(call), using).result()


def _run_without_pool[T](call: Callable[[], T], using: str) -> T:
    # Bypass the pool: each waiting caller holds a pooled connection, so the pool may be empty.
    patches.set_connection(using, without_pool(using))
    return run_and_close_connections(call)


def run_and_close_connections[T](call: Callable[[], T]) -> T:
    """Return `call()`, then close this thread's connections, because no request will close them."""
    try:
        return call()
    finally:
        connections.close_all()
