"""Tracks the messages that prepared transactions will publish to RabbitMQ queues ("holds").

Holds are saved in Redis, because RabbitMQ cannot reserve capacity. Prepare checks that the queue
exists and records the hold. Commit publishes until the broker confirms, and then records that the
messages were published. A `max_length` cannot block the commit, because RabbitMQ stores do not
accept that option.

If the process crashes between publishing and recording, the messages are published again with the
same ids. Consumers drop these duplicates, because `DeliveryState` remembers completed messages for
as long as the transaction may publish them again.
"""

from collections.abc import Callable, Sequence

from coordination import conf
from coordination.connections.redis.hash_scan import field_pairs
from coordination.connections.redis.server_clock import deadline_us, expire_key
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import Unroutable
from coordination.failpoints import hit
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.queues.core.types import RESULT_TTL_MS, Declaration, OutgoingMessage
from coordination.queues.stores.rabbitmq.redis_delivery_state import (
    LUA,
    key_stem,
    pin_key,
    record_key,
)
from coordination.queues.stores.rabbitmq.store import RabbitMQQueues
from coordination.runtime.retry import retry_if_unknown


class RabbitMQQueueHolds:
    """Tracks the messages that prepared transactions will publish to one RabbitMQ store.
    `QueueHolds` documents the operations.
    """

    def __init__(self, queues: RabbitMQQueues, redis: RedisStore) -> None:
        self._queues = queues
        self._redis = redis
        self._script = redis.script(LUA.source("hold"))

    def hold(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        branch: str,
        remaining_ms: Callable[[], int],
    ) -> HoldState:
        """Record in Redis that the branch will publish `batch` on commit, after checking that the
        queue exists and the broker accepts messages.
        """
        # This also recreates a deleted queue.
        self._queues.ensure_exists(queue)
        until_us = deadline_us(self._redis, remaining_ms, of=self._holds_key(queue.name))
        return self._call("hold", queue, branch, until_us, batch)

    def apply(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        """Publish the messages of a committed branch, and wait for the broker's confirmation."""
        state = self._call("look", queue, branch)
        if state is not HoldState.HELD:
            return state
        try:
            self._publish(queue, batch, branch)
        except Unroutable:
            # The queue was deleted after prepare. Committed messages must still be published.
            self._queues.ensure_exists(queue)
            self._publish(queue, batch, branch)
        hit("rabbitmq.confirmed")
        return self._call("applied", queue, branch, conf.current().op_id_ttl_ms, batch)

    def cancel(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        return self._call("cancel", queue, branch, conf.current().op_id_ttl_ms, batch)

    def forget(self, queue: Declaration, *, branch: str) -> None:
        """Set a TTL on the key that records whether a transaction branch committed or aborted.

        The key is not deleted at once, so that a delayed `hold` (prepare) call still sees that the
        branch has finished.
        """
        finished_key = self._keys(queue, branch)[1]
        expire_key(self._redis, finished_key, conf.current().op_id_ttl_ms)

    def kept(self) -> list[ActiveHold]:
        """Return the open holds (messages prepared but not yet committed or aborted) of every
        queue.
        """
        return [
            ActiveHold(name, branch.decode(), int(count))
            for name in self._queues.names()
            for branch, count in field_pairs(self._redis.call("HGETALL", self._holds_key(name)))
        ]

    def _publish(self, queue: Declaration, batch: Sequence[OutgoingMessage], branch: str) -> None:
        # A retry with the same op id publishes only the unconfirmed messages.
        retry_if_unknown(
            lambda deadline_ms: self._queues.publish(
                queue, batch, op=branch, result_ttl_ms=RESULT_TTL_MS, deadline_ms=deadline_ms
            ),
            deadline_ms=self._queues.deadline_ms,
        )

    def _call(
        self,
        action: str,
        queue: Declaration,
        branch: str,
        argument: int = 0,
        batch: Sequence[OutgoingMessage] = (),
    ) -> HoldState:
        keys = [*self._keys(queue, branch)]
        for each in batch:
            record = record_key(self._queues.alias, queue.name, each.id)
            keys += (record, pin_key(record))
        reply: bytes = retry_if_unknown(
            lambda deadline_ms: self._script(
                keys, (action, branch, argument), deadline_ms=deadline_ms
            ),
            deadline_ms=self._redis.deadline_ms,
        )
        return HoldState(reply.decode())

    def _keys(self, queue: Declaration, branch: str) -> tuple[str, str]:
        holds = self._holds_key(queue.name)
        return holds, f"{holds.removesuffix('holds')}ended:{branch}"

    def _holds_key(self, name: str) -> str:
        return f"{key_stem(self._queues.alias)}:{name}}}:holds"
