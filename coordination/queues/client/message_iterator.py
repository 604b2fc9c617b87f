"""The iterator behind `Queue.consume()`."""

import logging
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import CoordinationError
from coordination.queues.client import acknowledgements, op_ids
from coordination.queues.client.delivery import Delivery
from coordination.queues.client.queue_handle import QueueHandle
from coordination.queues.client.reservation import Reservation, ReservedBatch
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.stores import declaration_cache
from coordination.runtime import clock

logger = logging.getLogger(__name__)


def consume(
    queue: QueueHandle,
    *,
    to_deliveries: Callable[[ReservedBatch], list[Delivery]],
    count: int,
    wait_s: float | None,
) -> Iterator[Delivery]:
    """Yield messages until none arrives for `wait_s` (None: forever). Store errors propagate."""
    require_no_event_loop("consume()", "areserve()")
    store = queue.store
    pending: deque[Delivery] = deque()
    idle_until = _deadline_after(wait_s)
    try:
        while True:
            op, left_s = op_ids.new(), max(0.0, idle_until - clock.monotonic())
            # Wait in short intervals, because another process may change the queue's options
            # meanwhile.
            batch = Reservation(
                store,
                queue.declared,
                op=op,
                count=count,
                wait_s=min(left_s, declaration_cache.MAX_AGE_S),
            ).run()
            if batch.is_empty:
                if left_s <= declaration_cache.MAX_AGE_S:
                    return
                continue
            until = batch.trusted_until
            pending.extend(to_deliveries(batch))
            # Once the lease has expired, the remaining messages may belong to another consumer.
            while pending and clock.monotonic() < until:
                yield pending.popleft()
            # The caller never received these messages, so release them without counting an attempt.
            release(queue, pending)
            pending.clear()
            idle_until = _deadline_after(wait_s)
    finally:
        release(queue, pending)


def _deadline_after(wait_s: float | None) -> float:
    return math.inf if wait_s is None else clock.monotonic() + wait_s


def release(queue: QueueHandle, deliveries: Iterable[Delivery]) -> None:
    """Return reserved but unprocessed messages to the queue, without counting an attempt. If that
    fails, they are redelivered when their leases expire.
    """
    releases = [Settlement(each.receipt, SettleAction.RELEASE) for each in deliveries]
    if not releases:
        return
    try:
        acknowledgements.try_settle(queue.store, queue.declared, releases)
    except CoordinationError as error:
        logger.warning(
            "%s: could not release %s messages; they will be redelivered when their leases "
            "expire: %s",
            queue,
            len(releases),
            error,
        )
