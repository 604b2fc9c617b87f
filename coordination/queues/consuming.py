"""A loop over messages: taken by the batch, handed out one by one, the rest given back."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING

from coordination import clock
from coordination.exceptions import CoordinationError
from coordination.queues import declared, operation_ids, settling
from coordination.queues.delivery import Delivery
from coordination.queues.types import Settlement, Verb
from coordination.queues.waiting import take
from coordination.threads import refuse_in_event_loop

if TYPE_CHECKING:
    from coordination.queues.api import Queue

logger = logging.getLogger(__name__)


def consume(queue: Queue, *, count: int, wait_s: float | None) -> Iterator[Delivery]:
    """Messages until none came for `wait_s` (None: for ever). Errors of the store end it."""
    refuse_in_event_loop("consume()", "areserve()")
    store, waiting = queue.store, deque[Delivery]()
    idle_until = _after(wait_s)
    try:
        while True:
            op, left_s = operation_ids.new(), max(0.0, idle_until - clock.monotonic())
            # Somebody may redeclare the queue while this waits.
            found = take(
                store, queue.declared, op=op, count=count, wait_s=min(left_s, declared.FRESH_S)
            )
            if not found.taken:
                if left_s <= declared.FRESH_S:
                    return
                continue
            until = found.trusted_until
            waiting.extend(Delivery(queue, each, trusted_until=until) for each in found.taken)
            # Those whose lease ends before their turn may be somebody else's by then.
            while waiting and clock.monotonic() < until:
                yield waiting.popleft()
            # Nobody began them, so that no attempt is to be counted if they are not.
            release(queue, waiting)
            waiting.clear()
            idle_until = _after(wait_s)
    finally:
        release(queue, waiting)


def _after(wait_s: float | None) -> float:
    return math.inf if wait_s is None else clock.monotonic() + wait_s


def release(queue: Queue, deliveries: deque[Delivery]) -> None:
    """Give back what nobody has begun; if that fails, it comes back when its lease ends."""
    settlements = [Settlement(each.receipt, Verb.RELEASE) for each in deliveries]
    if not settlements:
        return
    try:
        settling.stale_of(queue.store, queue.declared, settlements)
    except CoordinationError as error:
        logger.warning("%s: %s messages come back later: %s", queue, len(settlements), error)
