"""Async support for counters: each call runs in a thread, within its store's deadline."""

from collections.abc import Callable

from coordination.connections.thread_pools import (
    StoreThreadPools,
    StoreWithDeadline,
    run_in_orm_thread,
)

_threads = StoreThreadPools("counters", max_workers=16)


async def in_thread[T](call: Callable[[], T], *, store: StoreWithDeadline) -> T:
    """Run the blocking `call()` in a thread. Raises the errors of `StoreThreadPools.run`.

    If the store uses Django's connections, the call runs in the same thread as the ORM's async
    methods.
    """
    if getattr(store, "using", None) is not None:
        return await run_in_orm_thread(call)
    return await _threads.run(call, store=store)
