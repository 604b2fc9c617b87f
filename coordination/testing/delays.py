"""Let a test skip the delays of messages, which follow the clock of their store."""

from typing import Final, NamedTuple

from django.db.models import QuerySet

from coordination import registry
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability, SettleAction, Settlement
from coordination.queues.stores.redis.keys import key_of
from coordination.queues.stores.tables import MessageStage, QueueMessage, QueueRow
from coordination.runtime import clock

PARKED_MS: Final = 86_400_000
"""The stored delay of a repeated message, so that its turn does not depend on the test's speed."""
ENDED_US: Final = 1
"""The stored due time of a message whose delay was skipped."""
EXACT_RUNS: Final = 10
"""After this many runs, each further run doubles a message's simulated delay.

A task that polls every second would otherwise run 86,400 times before one that is due tomorrow.
"""


class _Delayed(NamedTuple):
    due_us: int
    queue: Queue
    id: str


class Timeline:
    """Orders the delayed messages of several queues by a clock that jumps to the next one."""

    def __init__(self) -> None:
        self._skipped_us = 0
        self._due_us: dict[str, int] = {}

    def park(self, queue: Queue, id_: str, settlement: Settlement, *, runs: int) -> Settlement:
        """Note when a message returns after its `runs`, and return the settlement to send."""
        if not can_skip(queue):
            # Without any delay, a released message would return to the head of its queue.
            return settlement._replace(delay_ms=int(settlement.action is SettleAction.RELEASE))
        if not settlement.delay_ms:
            return settlement
        delay_ms = settlement.delay_ms * 2 ** max(0, runs - EXACT_RUNS)
        self._due_us[id_] = _now_us() + self._skipped_us + delay_ms * 1000
        return settlement._replace(delay_ms=PARKED_MS)

    def advance(self, queues: list[Queue]) -> bool:
        """Make the next delayed message due. Return False if there is none."""
        delayed = []
        for queue in filter(can_skip, queues):
            for id_, stored_us in _due_times(queue).items():
                due_us = self._due_us.setdefault(id_, stored_us + self._skipped_us)
                delayed.append(_Delayed(due_us, queue, id_))
        if not delayed:
            return False
        first = min(delayed, key=lambda message: message.due_us)
        self._skipped_us = max(self._skipped_us, first.due_us - _now_us())
        _end_delay(first.queue, first.id)
        return True


def can_skip(queue: Queue) -> bool:
    """Return False on RabbitMQ, which cannot change a delayed message."""
    return Capability.DELAY in queue.store.capabilities


def _now_us() -> int:
    return clock.time_ns() // 1000


def _due_times(queue: Queue) -> dict[str, int]:
    if queue.store.database is not None:
        return dict(_delayed_rows(queue).values_list("message", "sort"))
    redis = registry.redis_store(queue.store.alias)
    key = key_of(queue.name, "delayed")
    reply = redis.call("ZRANGEBYSCORE", key, f"({ENDED_US}", "+inf", "WITHSCORES")
    pairs = zip(reply[::2], reply[1::2], strict=True)
    return {id_.decode(): int(float(score)) for id_, score in pairs}


def _end_delay(queue: Queue, id_: str) -> None:
    if queue.store.database is not None:
        _delayed_rows(queue).filter(message=id_).update(sort=ENDED_US)
    else:
        redis = registry.redis_store(queue.store.alias)
        redis.call("ZADD", key_of(queue.name, "delayed"), "XX", ENDED_US, id_)


def _delayed_rows(queue: Queue) -> QuerySet[QueueMessage]:
    using = queue.store.database
    queue_ids = QueueRow.objects.using(using).filter(name=queue.name).values("id")
    messages = QueueMessage.objects.using(using).filter(queue_id__in=queue_ids)
    return messages.filter(stage=MessageStage.DELAYED, sort__gt=ENDED_US)
