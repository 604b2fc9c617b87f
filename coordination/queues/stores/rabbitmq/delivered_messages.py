"""The messages of one queue that RabbitMQ has delivered to this process: prefetched or leased.

RabbitMQ sends as many messages as the prefetch limit allows, so the limit is raised only when a
consumer asks for more, and unused messages are requeued. RabbitMQ has no leases, so this module
tracks them on the monotonic clock. They all end when the process exits.
"""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Iterable, Sequence

from coordination import runtime
from coordination.connections.rabbitmq.store import (
    AmqpDelivery,
    AmqpReply,
    Channel,
    ConnectionRole,
    RabbitMQConnection,
    RabbitMQStore,
    Steps,
)
from coordination.exceptions import StoreUnavailable
from coordination.queues.core.types import BATCH_BYTES_MAX, Declaration
from coordination.queues.stores.rabbitmq import messages, topology
from coordination.queues.stores.rabbitmq.delivery_state import EARLY_SUFFIX, DeliveryState
from coordination.queues.stores.rabbitmq.duplicates import DuplicateReporter
from coordination.queues.stores.rabbitmq.messages import UnackedMessage
from coordination.runtime import clock, deadlines
from coordination.runtime.wakeup import WakeupRegistry

IDLE_S = 5.0
"""The seconds without a `reserve` call after which prefetched messages go back to the broker.

The AMQP channel is closed later, once nothing uses it.
"""
SILENT_S, SILENT_WITH_LEASES_S = 4.0, 12.0
"""The seconds without a delivery after which a subscribed channel is replaced.

If a queue is deleted and at once declared again, RabbitMQ 3.10 moves the subscriptions to the new
queue without notice, assigns them messages, and never sends those. A client cannot tell this from
an empty queue, and only closing the channel frees the messages. Leased messages stay leased.

Until then, an ack for the old queue can remove such a message. A client cannot prevent that: the
ack may be in transit already, and quorum queues refuse `x-cancel-on-ha-failover`.
"""
PREFETCH_WAIT_S = 0.25
"""The seconds to wait for ready messages that RabbitMQ has not yet pushed to this process."""
INITIAL_PREFETCH = 64  # the prefetch limit while the size of the messages is unknown
RECOUNTS_MAX = 5
"""The maximum number of tries to count a queue. A count is repeated if a message arrives while it
runs.
"""
REQUEUE_VISIBLE_S = 0.05
"""The seconds that RabbitMQ may take to include a requeued message in its count of ready
messages.
"""


class Inbox:
    """The prefetched and leased messages of one queue, shared by all threads of the process."""

    def __init__(
        self,
        store: RabbitMQStore,
        queue: Declaration,
        wakeups: WakeupRegistry,
        state: DeliveryState,
    ) -> None:
        self._state = state
        self.duplicates = DuplicateReporter(queue.name, state)
        self.queue = queue
        self._store = store
        self._wakeups = wakeups
        self._mutex = runtime.mutex()
        self._prefetching = runtime.mutex()
        self._ready: deque[UnackedMessage] = deque()
        self._claimed: dict[str, tuple[float, list[UnackedMessage]]] = {}
        """By op id, the messages set aside for the retry of a `reserve` call whose outcome is
        unknown.
        """
        self._leased: dict[str, tuple[float, UnackedMessage]] = {}
        """By receipt, each leased message and the time its lease expires."""
        self._waiters: dict[str, float] = {}
        self._channel: Channel | None = None
        self._consumers: dict[str, bool] = {}
        """By consumer tag, whether the broker has confirmed the consumer."""
        self._credit = 0
        self._arrivals = 0
        self._silent_since = 0.0
        self._reserved_at = 0.0
        self._requeued_at = 0.0

    @property
    def prefetch_limit(self) -> int:
        """The most unacked messages that the broker sends to this process."""
        return self._credit

    # Reserving

    def take(
        self, op: str, count: int, *, waiter_ttl_s: float, deadline_ms: int
    ) -> list[UnackedMessage]:
        """Remove and return up to `count` messages from this process's prefetch buffer.

        `op` is the op id of the `reserve` call. If the buffer is empty, register that call for
        `waiter_ttl_s`, so that it is notified when a message arrives. If an earlier call with the
        same `op` timed out, return the messages that were set aside for this retry (see `claim`).
        Raises StoreUnavailable.
        """
        with self._mutex:
            self._reserved_at = clock.monotonic()
            if (claimed := self._claimed.pop(op, None)) is not None:
                return claimed[1]
            ready = len(self._ready)
        if ready < (1 if waiter_ttl_s else count):
            self._prefetch(count, deadline_ms)
        with self._mutex:
            batch, duplicates = self._pop_batch(count)
            self._waiters.pop(op, None)
            if waiter_ttl_s and not batch:
                self._waiters[op] = clock.monotonic() + waiter_ttl_s
        if duplicates:
            try:
                self._state.announce_removal(self.queue.name, deadline_ms=deadline_ms)
                self.duplicates.report(duplicates, deadline_ms=deadline_ms)
            except BaseException:
                self.put_back([*batch, *duplicates])
                raise
            self.ack(duplicates)
        return batch

    def cancel_wait(self, op: str) -> None:
        """Stop notifying a consumer of new messages. `op` is the id of its `reserve` call.

        If that consumer was already notified, notify the next waiting consumer instead.
        """
        with self._mutex:
            waited = self._waiters.pop(op, None) is not None
            waiter = None if waited else self._pop_waiter()
        self._notify(waiter)

    def _pop_batch(self, count: int) -> tuple[list[UnackedMessage], list[UnackedMessage]]:
        """Pop up to `count` prefetched messages, limited to `BATCH_BYTES_MAX` in total.

        Return (batch, duplicates). A duplicate has the key of a message that is already leased
        or in the batch. It is safe to drop, because RabbitMQ keeps that other message until it is
        acked.
        """
        batch: list[UnackedMessage] = []
        duplicates: list[UnackedMessage] = []
        keys = {unacked.key for _, unacked in self._leased.values()}
        size = 0
        while self._ready and len(batch) < count:
            size += len(self._ready[0].message.body)
            if batch and size > BATCH_BYTES_MAX:
                break
            unacked = self._ready.popleft()
            # An early copy can arrive while this process still holds the attempt that it follows.
            is_early = messages.copy_id_of(unacked.message).endswith(EARLY_SUFFIX)
            (duplicates if unacked.key in keys and not is_early else batch).append(unacked)
            keys.add(unacked.key)
        return batch, duplicates

    def claim(self, op: str, unacked: Sequence[UnackedMessage]) -> None:
        """Set messages aside, so that a retry of the `reserve` call `op` gets the same ones.

        Used when the call timed out, because it may already have counted a delivery attempt for
        them.
        """
        with self._mutex:
            self._claimed[op] = (clock.monotonic() + IDLE_S, self._on_current_channel(unacked))

    def put_back(self, unacked: Sequence[UnackedMessage]) -> None:
        """Return messages to the front of the local prefetch buffer."""
        with self._mutex:
            self._ready.extendleft(reversed(self._on_current_channel(unacked)))
            waiter = self._pop_waiter()
        self._notify(waiter)

    def _on_current_channel(self, unacked: Sequence[UnackedMessage]) -> list[UnackedMessage]:
        """Return the messages in `unacked` that were delivered on the current AMQP channel.

        The broker redelivers the messages of a lost channel. Keeping the old copies would make the
        redeliveries look like duplicates. The caller must hold `_mutex`.
        """
        return [each for each in unacked if each.channel is self._channel]

    # Leases

    def hold(self, receipt: str, unacked: UnackedMessage, until: float) -> None:
        """Keep a delivered message unacked under `receipt` until its lease ends at `until`.

        `until` is on the monotonic clock. Does nothing if the channel that delivered the message
        was lost.
        """
        with self._mutex:
            if self._on_current_channel([unacked]):
                self._leased[receipt] = (until, unacked)

    def schedule_expiry(self) -> None:
        """Set a timer for the earliest time at which one of this process's message leases
        expires.
        """
        with self._mutex:
            ends = min((until for until, _ in self._leased.values()), default=None)
        if ends is not None:
            self._store.call_at((self, "lapse"), ends, self._expire_leases)

    def withhold(self, unacked: UnackedMessage, until: float) -> None:
        """Keep a redelivered message unacked, without giving it to a handler, until `until`.

        Used when another consumer's lease on the message has not expired yet.
        """
        self.hold(_withheld_key(unacked.key), unacked, until)

    def extend(self, receipt: str, until: float) -> None:
        """Extend the lease of the message with this `receipt`, if this process has reserved it."""
        with self._mutex:
            if receipt in self._leased:
                self._leased[receipt] = (until, self._leased[receipt][1])

    def pop_leased(self, receipt: str, key: str) -> UnackedMessage | None:
        """Stop tracking a leased message and return it, or return None if this process lacks it.

        The message is looked up by `receipt`, and then by `key`. The second lookup finds a copy
        that RabbitMQ redelivered to this process while the lease was still valid (see `withhold`).
        """
        with self._mutex:
            entry = self._leased.pop(receipt, None) or self._leased.pop(_withheld_key(key), None)
        return None if entry is None else entry[1]

    def ack(self, unacked: Iterable[UnackedMessage]) -> None:
        """Acknowledge messages to the broker."""
        done = [each for each in unacked if each.channel.open]

        def send() -> None:
            for each in done:
                each.channel.ack(each.message.tag)

        if done:
            self._store.call_soon(send)

    def give_back(self, unacked: Iterable[UnackedMessage]) -> None:
        """Return messages to the broker for redelivery to any consumer."""
        to_requeue = [each for each in unacked if each.channel.open]

        def send() -> None:
            for each in to_requeue:
                each.channel.requeue(each.message.tag)
            self._requeued_at = clock.monotonic()

        if to_requeue:
            self._requeued_at = clock.monotonic()
            self._store.call_soon(send)

    # Counting

    def look(self, channel: Channel) -> Steps[tuple[int, int]]:
        """Return the number of ready messages (on the broker or prefetched) and the number that
        this process has leased. `channel` must come from `consumer_channel`.
        """
        _, count, _ = yield channel.declare_passive(topology.queue_name(self.queue.name))
        # A round trip, after which any messages that were in transit have arrived.
        yield channel.set_prefetch(1)
        with self._mutex:
            claimed = sum(len(unacked) for _, unacked in self._claimed.values())
            return count + len(self._ready), len(self._leased) + claimed

    def counts(self) -> tuple[int, int]:
        """Return the number of ready messages and the number that this process has leased. Raises
        StoreUnavailable.
        """

        def steps(connection: RabbitMQConnection) -> Steps[tuple[int, int]]:
            ready, leased = 0, 0
            if self._channel is not None:
                ready, leased = yield from self._stable_counts(self._channel)
            if ready == 0:
                yield from topology.declare(connection, self.queue, store=self._store.alias)
                ready = yield from connection.count_or_fail(topology.queue_name(self.queue.name))
            return ready, leased

        return topology.run_on_consumer(self._store, self.queue, steps, needs_queue=True)

    def _stable_counts(self, channel: Channel) -> Steps[tuple[int, int]]:
        """Return the number of ready messages and the number that this process has leased.

        Count again if a message is delivered during the count, because it may have been counted
        twice: once by the broker and once in this process.
        """
        for _ in range(RECOUNTS_MAX):
            arrived = self._arrivals
            counts = yield from self.look(channel)
            if arrived == self._arrivals:
                break
        return counts

    def consumer_channel(self, connection: RabbitMQConnection) -> Steps[Channel]:
        """Return the channel that delivers this queue's messages, opening it if necessary."""
        if self._channel is not None and self._channel.open:
            return self._channel
        yield from topology.declare(connection, self.queue, store=self._store.alias)
        channel = yield from connection.channel()
        if self._channel is not None and self._channel.open:
            # A concurrent call opened a channel first, and its deliveries arrive there.
            channel.send_close()
            return self._channel
        with self._mutex:
            self._channel, self._credit, self._consumers = channel, 0, {}
            self._silent_since = clock.monotonic()
        self._store.call_at((self, "idle"), clock.monotonic() + IDLE_S, self._check_idle)
        channel.on_delivery = self._on_delivery
        channel.on_closed = lambda: self._on_channel_closed(channel)
        return channel

    def wait_for_requeue(self) -> None:
        """Sleep until RabbitMQ's message count should include recently requeued messages.

        The broker's count lags behind a requeue, so this waits up to `REQUEUE_VISIBLE_S`.
        """
        left_s = self._requeued_at + REQUEUE_VISIBLE_S - clock.monotonic()
        if left_s > 0:
            threading.Event().wait(left_s)

    def requeue_prefetched(self, *, deadline_ms: int) -> None:
        """Requeue the prefetched messages, so that the broker can count and move them."""
        if self._channel is None:
            return

        def steps(_connection: RabbitMQConnection) -> Steps[None]:
            yield from self._cancel_consumers()

        self._store.run(steps, role=ConnectionRole.CONSUME, mutates=False, deadline_ms=deadline_ms)
        self.wait_for_requeue()

    # Prefetching. Except for `_prefetch`, these run in the connection thread.

    def _prefetch(self, count: int, deadline_ms: int) -> None:
        due = clock.monotonic() + deadline_ms / 1000
        if not runtime.acquire_within(self._prefetching, deadlines.cap_ms(deadline_ms) / 1000):
            raise StoreUnavailable(
                f"Queue {self.queue.name!r}: timed out waiting for another thread's request to "
                "RabbitMQ, which is not responding.",
                name=self.queue.name,
                store=self._store.alias,
            )
        try:
            left_ms = max(1, int((due - clock.monotonic()) * 1000))
            topology.run_on_consumer(
                self._store,
                self.queue,
                lambda connection: self._prefetch_steps(connection, count),
                needs_queue=True,
                deadline_ms=left_ms,
            )
        finally:
            self._prefetching.release()

    def _prefetch_steps(self, connection: RabbitMQConnection, count: int) -> Steps[None]:
        until, limit = clock.monotonic() + PREFETCH_WAIT_S, INITIAL_PREFETCH
        while True:
            channel = yield from self.consumer_channel(connection)
            yield from self._raise_prefetch(channel, min(count, limit))
            ready, _ = yield from self.look(channel)
            with self._mutex:
                prefetched = len(self._ready)
                size = sum(len(each.message.body) for each in self._ready)
            if prefetched >= INITIAL_PREFETCH:
                limit = prefetched * BATCH_BYTES_MAX // max(1, size)
            if prefetched >= min(count, limit) or ready == prefetched or clock.monotonic() > until:
                return

    def _raise_prefetch(self, channel: Channel, count: int) -> Steps[None]:
        """Raise the prefetch limit so that RabbitMQ can deliver `count` more messages.

        The limit also allows one message for each consumer that is waiting in this process.
        """
        with self._mutex:
            now = clock.monotonic()
            self._waiters = {op: until for op, until in self._waiters.items() if until > now}
            claimed = sum(len(unacked) for _, unacked in self._claimed.values())
            lacking = count + len(self._leased) + len(self._waiters) + claimed - self._credit
            if lacking <= 0:
                return
            # A consumer's limit cannot be raised, so add a consumer. Doubling keeps their number
            # low.
            more = max(lacking, self._credit)
            tag = f"concord-{secrets.token_hex(6)}"
            self._credit += more
            self._consumers[tag] = False
        # Send both requests together, so that another call cannot change the limit in between.
        channel.set_prefetch(more)
        yield channel.consume(topology.queue_name(self.queue.name), tag)
        with self._mutex:
            if tag in self._consumers:
                self._consumers[tag] = True
                return
        yield channel.cancel(tag)  # `_cancel_consumers` ran in the meantime.

    def _on_delivery(self, message: AmqpDelivery) -> None:
        channel = self._channel
        assert channel is not None
        if not message.id:
            messages.warn_missing_id(self.queue.name)
        with self._mutex:
            self._arrivals += 1
            self._silent_since = clock.monotonic()
            unwanted = not self._consumers
            if not unwanted:
                self._ready.append(messages.received(channel, message))
            waiter = self._pop_waiter()
        if unwanted:
            channel.requeue(message.tag)
        self._notify(waiter)

    def _pop_waiter(self) -> str | None:
        """Unregister the first waiting consumer and return its op id, so that it can be notified.

        Return None if no message is ready or no consumer is waiting. The caller holds the mutex.
        """
        if not self._ready or not self._waiters:
            return None
        op = next(iter(self._waiters))
        del self._waiters[op]
        return op

    def _notify(self, op: str | None) -> None:
        if op is not None:
            self._wakeups.notify(op)

    def _on_channel_closed(self, channel: Channel) -> None:
        """Reset after a channel is lost. The broker redelivers all of its unacked messages."""
        with self._mutex:
            if self._channel is not channel:
                return
            self._channel, self._credit, self._consumers = None, 0, {}
            self._ready.clear()
            self._claimed.clear()
            self._leased.clear()
            waiters, self._waiters = list(self._waiters), {}
        for op in waiters:
            self._wakeups.notify(op)

    def _expire_leases(self) -> None:
        now = clock.monotonic()
        with self._mutex:
            expired = [receipt for receipt, (until, _) in self._leased.items() if until <= now]
            to_requeue = [self._leased.pop(receipt)[1] for receipt in expired]
        for each in to_requeue:
            each.channel.requeue(each.message.tag)
        if to_requeue:
            self._requeued_at = now
        self.schedule_expiry()

    def _check_idle(self) -> None:
        """Requeue the prefetched messages if `reserve` was not called for `IDLE_S`, and close the
        channel once it is unused or silent. Runs periodically.
        """
        now = clock.monotonic()
        with self._mutex:
            expired = [op for op, (until, _) in self._claimed.items() if until <= now]
            for op in expired:
                self._ready.extend(self._claimed.pop(op)[1])
            channel, idle_at = self._channel, self._reserved_at + IDLE_S
            wanted = bool(self._ready or self._claimed or self._consumers)
            if channel is None:
                return
            is_unused = now >= idle_at and not (wanted or self._leased)
            is_done = (
                is_unused or (now < idle_at and self._is_silent(now))
            ) and not channel.awaited
        if is_done:
            channel.send_close()
            self._on_channel_closed(channel)
            return
        self._store.call_at(
            (self, "idle"), idle_at if now < idle_at else now + IDLE_S, self._check_idle
        )
        if wanted and now >= idle_at:
            # Send the cancellations without waiting for the replies.
            next(self._cancel_consumers(), None)

    def _is_silent(self, now: float) -> bool:
        """Return whether waiting consumers should get a new channel. The caller holds the mutex."""
        leased = [unacked for _, unacked in self._leased.values()]
        # A message without an id has no lease that would outlast its channel.
        if self._ready or self._claimed or not all(each.message.id for each in leased):
            return False
        limit_s = SILENT_WITH_LEASES_S if leased else SILENT_S
        return bool(self._consumers) and now - self._silent_since >= limit_s

    def _cancel_consumers(self) -> Steps[None]:
        """Cancel this process's AMQP subscriptions to the queue, and requeue the prefetched
        messages.

        RabbitMQ 3.10 closes the connection if a subscription is cancelled before the broker has
        confirmed it. Such a subscription is skipped here, and `_raise_prefetch` cancels it when the
        confirmation arrives.
        """
        channel = self._channel
        with self._mutex:
            to_requeue, self._ready = list(self._ready), deque()
            tags = [tag for tag, is_confirmed in self._consumers.items() if is_confirmed]
            self._consumers, self._credit = {}, 0
        if channel is None or not channel.open:
            return
        replies: list[AmqpReply] = [channel.cancel(tag) for tag in tags]
        for each in to_requeue:
            each.channel.requeue(each.message.tag)
        if to_requeue:
            self._requeued_at = clock.monotonic()
        # Not `yield from`, because a list iterator has no send() for the replies.
        for reply in replies:  # noqa: UP028
            yield reply


def _withheld_key(key: str) -> str:
    return f"held.{key}"
