"""Tells an empty queue from one whose next message RabbitMQ has yet to deliver."""

from typing import TYPE_CHECKING, Final, cast

from coordination.queues.api import Delivery, Queue
from coordination.runtime import clock
from coordination.testing import delays

if TYPE_CHECKING:
    from coordination.queues.stores.rabbitmq.store import RabbitMQQueues

POLL_S: Final = 0.2
TIMEOUT_S: Final = 30.0


def reserve_next(queue: Queue, *, awaits_delayed: bool = False) -> list[Delivery]:
    """Reserve the next message. On RabbitMQ, wait for one that is due, or also for a delayed one.

    Raises AssertionError if a due message does not arrive within `TIMEOUT_S`.
    """
    batch = queue.reserve()
    if delays.can_skip(queue):
        return batch
    store = cast("RabbitMQQueues", queue.store)
    give_up_at = clock.monotonic() + TIMEOUT_S
    while not batch:
        stats = queue.stats()  # first, so that a message that becomes due is in one of the counts
        if awaits_delayed and stats.delayed:
            give_up_at = clock.monotonic() + TIMEOUT_S
        elif not (stats.ready or store.awaits_redelivery(queue.declared)):
            break
        elif clock.monotonic() >= give_up_at:
            raise AssertionError(
                f"Queue {queue.name!r} has a due message that RabbitMQ has not delivered within "
                f"{TIMEOUT_S:g} seconds. Check the broker, and stop the queue's other consumers."
            )
        batch = queue.reserve(wait=POLL_S)
    return batch
