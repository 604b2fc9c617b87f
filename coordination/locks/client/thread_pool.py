"""The thread pool in which asyncio code makes its blocking calls to lock stores."""

from collections.abc import Callable

from coordination.connections.thread_pools import StoreThreadPools
from coordination.locks.stores.protocol import LockStore

lock_threads = StoreThreadPools("locks", max_workers=32)


async def in_thread[T](call: Callable[[], T], *, store: LockStore, is_cleanup: bool = False) -> T:
    """Run `call` in the store's thread pool. Raises the errors of `StoreThreadPools.run`."""
    return await lock_threads.run(call, store=store, is_cleanup=is_cleanup)
