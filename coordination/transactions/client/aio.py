"""The thread pools in which the async API runs blocking calls."""

import math
from collections.abc import Callable
from functools import partial

from coordination.connections.django_db import tenants
from coordination.connections.thread_pools import (
    StoreThreadPools,
    orm_thread_holds_pooled_connection,
    run_in_orm_thread,
)
from coordination.runtime import deadlines

_threads = StoreThreadPools("transaction", max_workers=16, needs_tenant=True)


async def in_thread[T](
    call: Callable[[], T], *, until: float = math.inf, stop: Callable[[], object] | None = None
) -> T:
    """Run the blocking `call` in a thread with the deadline `until`, and return its result.

    The whole call runs in one thread, because Django's connections are thread-local. A cancelled
    task calls `stop` and waits for the call to end. Raises StoreUnavailable if no thread becomes
    free in time.
    """
    if await orm_thread_holds_pooled_connection():
        limited = partial(deadlines.run, call, until=until)
        return await run_in_orm_thread(
            tenants.activated(await tenants.acurrent())(limited), stop=stop
        )
    # A participant's function may overrun the deadline. As in sync code, the caller waits for it.
    return await _threads.run_until(call, alias="all", until=until, stop=stop, overrun_s=math.inf)


async def clean_up(call: Callable[[], object]) -> None:
    """Run `call`, which sets its own deadline, to its end even if the task is cancelled."""
    # Its own pool, because the transactions that occupy the other may wait for this one's locks.
    await _threads.run_until(call, alias="cleanup", until=math.inf, is_cleanup=True)
