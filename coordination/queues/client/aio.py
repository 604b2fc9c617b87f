"""asyncio support. Store calls run in threads; waiting between calls does not occupy a thread."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from coordination.connections.thread_pools import (
    StoreThreadPools,
    has_sync_caller,
    run_in_orm_thread,
)
from coordination.exceptions import CoordinationError
from coordination.queues.client.reservation import Reservation, ReservedBatch
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime import testmode
from coordination.runtime.waits import clean_up_if_interrupted

_threads = StoreThreadPools("queues", max_workers=32)


async def reserve(pending: Reservation) -> ReservedBatch:
    """Async version of `Reservation.run`. The caller must pass any exception to `abandon`."""
    batch = await in_thread(pending.poll, store=pending.store)
    if pending.sleep_s is not None:
        with pending.store.wakeup(pending.declared, pending.op) as wakeup:
            while pending.sleep_s is not None:
                await wakeup.wait_async(pending.sleep_s)
                batch = await in_thread(pending.poll, store=pending.store)
    return batch


async def abandon(pending: Reservation, cause: BaseException) -> None:
    """Cancel the reservation if `cause` interrupted it. Another cancellation does not stop this."""
    cancel = partial(clean_up_if_interrupted, cause, pending.cancel)
    if isinstance(cause, GeneratorExit):  # a closed coroutine cannot wait
        _threads.submit(cancel, store=pending.store)
    elif not isinstance(cause, CoordinationError):
        with suppress(CoordinationError):
            await in_thread(cancel, store=pending.store, is_cleanup=True)


async def in_thread[T](call: Callable[[], T], *, store: QueueStore, is_cleanup: bool = False) -> T:
    """Run `call()` in a thread. See `StoreThreadPools.run_until` for the option and the errors."""
    if store.database is not None and testmode.active() and has_sync_caller():
        # In an async test of a TestCase, the messages are in the test thread's transaction.
        return await run_in_orm_thread(call)
    # Allow time for two store calls, because the first use also fetches the declaration.
    return await _threads.run(call, store=store, calls=2, is_cleanup=is_cleanup)


async def publish[T](call: Callable[[], T], *, store: QueueStore) -> T:
    """Run the publishing function `call` in a thread. If sync code is waiting for this coroutine
    (`async_to_sync`), use that code's thread, so that the messages join its `atomic()` block.
    """
    if has_sync_caller():
        return await run_in_orm_thread(call)
    return await in_thread(call, store=store)
