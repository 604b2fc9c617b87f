"""asyncio support. Store calls run in threads; waiting between calls does not occupy a thread."""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from coordination.connections.thread_pools import (
    StoreThreadPools,
    has_sync_caller,
    run_in_orm_thread,
)
from coordination.exceptions import CoordinationError
from coordination.queues.client import acknowledgements
from coordination.queues.client.reservation import (
    POLL_INTERVAL_S,
    ReservedBatch,
    cancel_wait,
    reserve_once,
)
from coordination.queues.core.types import Declaration, SettleAction, Settlement
from coordination.queues.stores.protocol import QueueStore
from coordination.runtime import clock, testmode

T = TypeVar("T")

_threads = StoreThreadPools("queues", max_workers=32)


class _AsyncReservation:
    """Makes the store calls of one `areserve()`, and releases the reserved messages if the asyncio
    task is cancelled while a call is running.
    """

    def __init__(self, store: QueueStore, declared: Declaration, *, op: str, count: int) -> None:
        self._store, self._declared = store, declared
        self._op, self._count = op, count
        self._cancelled = threading.Event()
        self._unclaimed: list[ReservedBatch] = []

    async def call_once(self, *, keep_waiting: bool) -> tuple[ReservedBatch, float]:
        """Try once to reserve messages, in a thread.

        Return the reserved batch, and the seconds until the queue should be polled again. With
        `keep_waiting`, the store also registers the caller to be notified of the next message.
        """
        result = await in_thread(partial(self._call, keep_waiting=keep_waiting), store=self._store)
        self._unclaimed.clear()
        return result

    def _call(self, *, keep_waiting: bool) -> tuple[ReservedBatch, float]:
        result = reserve_once(
            self._store, self._declared, op=self._op, count=self._count, keep_waiting=keep_waiting
        )
        self._unclaimed.append(result[0])
        if self._cancelled.is_set():
            # The task was cancelled during the call, which may have reserved messages or registered
            # a waiter.
            self._release_and_leave()
        return result

    def cancel(self) -> None:
        """Stop waiting, and release any messages that were reserved but not returned."""
        self._cancelled.set()
        _threads.submit(self._release_and_leave, store=self._store)

    def _release_and_leave(self) -> None:
        while self._unclaimed:
            with suppress(IndexError, CoordinationError):
                messages = self._unclaimed.pop().messages
                released = [Settlement(each.receipt, SettleAction.RELEASE) for each in messages]
                acknowledgements.try_settle(self._store, self._declared, released)
        cancel_wait(self._store, self._declared, op=self._op)


async def reserve(
    store: QueueStore, declared: Declaration, *, op: str, count: int, wait_s: float | None
) -> ReservedBatch:
    """Reserve up to `count` messages, waiting up to `wait_s` (None: forever) for the first.

    If the asyncio task is cancelled, any messages that it reserved are released.
    """
    pending = _AsyncReservation(store, declared, op=op, count=count)
    try:
        batch, poll_after_s = await pending.call_once(keep_waiting=wait_s != 0)
        if not batch.is_empty or wait_s == 0:
            return batch
        until = math.inf if wait_s is None else clock.monotonic() + wait_s
        with store.wakeup(declared, op) as wakeup:
            while batch.is_empty and (left_s := until - clock.monotonic()) > 0:
                await wakeup.wait_async(min(left_s, poll_after_s, POLL_INTERVAL_S))
                batch, poll_after_s = await pending.call_once(
                    keep_waiting=clock.monotonic() < until
                )
    except asyncio.CancelledError:
        pending.cancel()
        raise
    return batch


async def in_thread(call: Callable[[], T], *, store: QueueStore) -> T:
    """Run `call()` in a thread. Raises the same errors as `StoreThreadPools.run`."""
    if store.database is not None and testmode.active() and has_sync_caller():
        # In an async test of a TestCase, the messages are in the test thread's transaction.
        return await run_in_orm_thread(call)
    # Allow time for two store calls, because the first use also fetches the declaration.
    return await _threads.run(call, store=store, calls=2)


async def publish(call: Callable[[], T], *, store: QueueStore) -> T:
    """Run the publishing function `call` in a thread. If sync code is waiting for this coroutine
    (`async_to_sync`), use that code's thread, so that the messages join its `atomic()` block.
    """
    if has_sync_caller():
        return await run_in_orm_thread(call)
    return await in_thread(call, store=store)
