"""Publishing to RabbitMQ with publisher confirms. An unconfirmed message raises an error."""

from __future__ import annotations

import re
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence

from coordination.connections.rabbitmq.store import (
    ACCESS_REFUSED,
    AmqpMessage,
    Channel,
    ConfirmStatus,
    ConnectionRole,
    RabbitMQConnection,
    RabbitMQRefused,
    RabbitMQStore,
    Steps,
)
from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    QueueFull,
    StoreUnavailable,
    Unroutable,
)
from coordination.queues.core.types import Declaration
from coordination.queues.stores.publishing import PARTLY_REJECTED
from coordination.queues.stores.rabbitmq import topology
from coordination.runtime import clock

PARTIAL_CALLS_MAX = 1_000
"""How many partly confirmed publish calls this process remembers.

For each call it keeps the ids of the messages that RabbitMQ confirmed, so a retry can skip them.
"""

INSPECT_DEADLINE_MS = 500
"""The timeout for asking RabbitMQ whether a queue that rejected a message is full or down."""

_TOO_LARGE = re.compile(r"message size \d+ is larger than (?:configured )?max size (\d+)")
_NO_QUEUE = "size probe"
"""A routing key that reaches no queue, because a queue's name has no spaces."""

Setup = Callable[[RabbitMQConnection], Steps[str]]
"""A function that declares the exchanges, queues and bindings that a publish call needs on a
connection, and returns the name of the exchange to publish to.
"""


class ConfirmingPublisher:
    """Publishes messages and waits for their confirms. One instance serves all threads."""

    def __init__(self, store: RabbitMQStore) -> None:
        self._store = store
        self._partial: OrderedDict[str, set[str]] = OrderedDict()
        """The publish calls of which RabbitMQ may have received only some messages.

        Maps each call's op id (idempotency key) to the confirmed message ids, which a retry skips.
        """
        self._size_limit: int | None = None
        """The broker's `max_message_size`, once a message has exceeded it."""

    def publish(
        self,
        queue: Declaration,
        envelopes: Sequence[AmqpMessage],
        *,
        op: str,
        deadline_ms: int | None,
    ) -> None:
        """Publish all messages. A retry with the same op id publishes only the unconfirmed ones.

        Raises QueueFull, Unroutable, InvalidArgument or StoreUnavailable if nothing was published,
        and OutcomeUnknown otherwise, including when the queue accepted only some messages.
        """
        confirmed_before = self._partial.get(op, set())
        rest = [each for each in envelopes if each.id not in confirmed_before]
        verdicts: list[ConfirmStatus | None] = [None] * len(rest)
        is_sent = False
        try:
            deadline_ms = self._probe_size(queue, rest, deadline_ms=deadline_ms)
            is_sent = True
            self._send(self._setup_for(queue), rest, verdicts, queue=queue, deadline_ms=deadline_ms)
        except (StoreUnavailable, OutcomeUnknown) as error:
            if self._save_confirmed(op, confirmed_before, rest, verdicts) and not isinstance(
                error, OutcomeUnknown
            ):
                raise self._partial_error(queue, len(confirmed_before), len(envelopes)) from error
            if limit := _TOO_LARGE.search(error.reason or ""):
                self._size_limit = int(limit[1])
                # RabbitMQ ignores a batch from its oversized message on.
                if is_sent and rest and _size(rest[0]) <= int(limit[1]):
                    self._remember(op, self._partial.get(op, set()))
                self._check_sizes(queue, rest, int(limit[1]), is_partial=op in self._partial)
            raise
        responses = Counter(verdicts)
        if responses[ConfirmStatus.CONFIRMED] == len(rest):
            self._partial.pop(op, None)
            return
        confirmed = self._save_confirmed(op, confirmed_before, rest, verdicts)
        if confirmed:
            raise self._partial_error(queue, confirmed, len(envelopes))
        raise self._rejection_error(queue, responses)

    def delay(self, copy: AmqpMessage, bucket_ms: int, *, deadline_ms: int | None) -> None:
        """Publish `copy` to a delay queue, which returns it to its original queue after
        `bucket_ms`.

        Raises StoreUnavailable or OutcomeUnknown.
        """
        alias = self._store.alias
        responses = self._send_copies(
            lambda connection: topology.declare_delay_bucket(connection, bucket_ms, store=alias),
            [copy],
            queue=None,
            deadline_ms=deadline_ms,
        )
        if responses != [ConfirmStatus.CONFIRMED]:
            raise StoreUnavailable(
                f"RabbitMQ store {alias!r} did not confirm a delayed message that was published "
                "to its delay queue.",
                store=alias,
            )

    def send(
        self, queue: Declaration, envelopes: Sequence[AmqpMessage], *, deadline_ms: int | None
    ) -> list[ConfirmStatus]:
        """Republish existing messages to `queue` or its dead-letter queue, according to their
        routing keys.

        Returns the broker's response to each. Raises StoreUnavailable or OutcomeUnknown.
        """
        return self._send_copies(
            self._setup_for(queue), envelopes, queue=queue, deadline_ms=deadline_ms
        )

    def rejection_error(
        self, queue: Declaration, responses: Sequence[ConfirmStatus]
    ) -> QueueFull | Unroutable | StoreUnavailable:
        """Build the error for a queue that accepted none of the messages."""
        return self._rejection_error(queue, Counter(responses))

    def ensure_exists(self, queue: Declaration) -> None:
        """Declare the queue on the broker again, in case it was deleted. Raises StoreUnavailable if
        the broker is unreachable or is blocking publishers.
        """
        alias, name = self._store.alias, queue.name
        self._check_not_blocked(name)

        def steps(connection: RabbitMQConnection) -> Steps[None]:
            connection.declared.discard((name, queue.dead_letter))
            yield from topology.declare(connection, queue, store=alias)

        self._store.run(steps, role=ConnectionRole.PUBLISH)

    def unbind_dead(self, queue: Declaration) -> None:
        """Remove the binding through which RabbitMQ moves dead letters to `queue.dead_letter`.

        Called when a queue is given another dead-letter queue. `queue` holds the previous options.
        """
        former, alias = queue.dead_letter, self._store.alias
        assert former is not None

        def steps(connection: RabbitMQConnection) -> Steps[None]:
            yield from topology.declare(connection, queue, store=alias)
            yield from topology.unbind_dead(connection, queue.name, former, store=alias)
            connection.declared.discard((queue.name, former))

        self._store.run(steps, role=ConnectionRole.PUBLISH)

    def _setup_for(self, queue: Declaration) -> Setup:
        def setup(connection: RabbitMQConnection) -> Steps[str]:
            yield from topology.declare(connection, queue, store=self._store.alias)
            return topology.server_name(topology.QUEUES)

        return setup

    def _send_copies(
        self,
        setup: Setup,
        envelopes: Sequence[AmqpMessage],
        *,
        queue: Declaration | None,
        deadline_ms: int | None,
    ) -> list[ConfirmStatus]:
        """Publish copies of existing messages, recreating their queue if it was deleted."""
        due = clock.monotonic() + (deadline_ms or self._store.deadline_ms) / 1000
        responses: dict[int, ConfirmStatus] = {}
        for _ in range(2):
            unrouted = [
                number
                for number in range(len(envelopes))
                if responses.get(number, ConfirmStatus.UNROUTABLE) is ConfirmStatus.UNROUTABLE
            ]
            if not unrouted:
                break
            verdicts: list[ConfirmStatus | None] = [None] * len(unrouted)
            remaining, left_ms = (
                [envelopes[number] for number in unrouted],
                int((due - clock.monotonic()) * 1000),
            )
            self._send(setup, remaining, verdicts, queue=queue, deadline_ms=max(1, left_ms))
            responses |= {
                n: each for n, each in zip(unrouted, verdicts, strict=True) if each is not None
            }
        return [responses[number] for number in sorted(responses)]

    def _send(
        self,
        setup: Setup,
        envelopes: Sequence[AmqpMessage],
        verdicts: list[ConfirmStatus | None],
        *,
        queue: Declaration | None,
        deadline_ms: int | None,
    ) -> None:
        alias, name = self._store.alias, None if queue is None else queue.name
        self._check_not_blocked(name)
        used: list[Channel] = []

        def steps(connection: RabbitMQConnection) -> Steps[None]:
            exchange = yield from setup(connection)
            channel = yield from connection.confirm_channel()
            used.append(channel)
            try:
                yield channel.publish(exchange, envelopes, verdicts)
            except RabbitMQRefused:
                connection.declared.clear()
                raise
            if ConfirmStatus.UNROUTABLE in verdicts:
                # The queue was deleted. Clear the cache, so that the next publication recreates it.
                connection.declared.clear()

        def retire_channels() -> None:
            """Stop using the AMQP channels on which this call published.

            The target queue may be unresponsive, and would then block every later message on those
            channels.
            """
            for channel in used:
                channel.retire()

        try:
            to = envelopes[0].key if envelopes else None
            self._store.run(steps, role=ConnectionRole.PUBLISH, queue=to, deadline_ms=deadline_ms)
        except OutcomeUnknown:
            self._store.call_soon(retire_channels)
            raise
        except RabbitMQRefused as error:
            error_class = StoreUnavailable if error.status == ACCESS_REFUSED else OutcomeUnknown
            raise error_class(
                f"RabbitMQ store {alias!r}: {error}", name=name, store=alias, reason=error.reason
            ) from error

    def _probe_size(
        self, queue: Declaration, batch: Sequence[AmqpMessage], *, deadline_ms: int | None
    ) -> int | None:
        """Raise if the batch exceeds a size limit that still applies. Return the remaining time.

        Sending the batch to find out would publish its earlier messages again with each retry. The
        broker checks the size before it routes, so a blank message for no queue shows the same.
        """
        limit = self._size_limit
        if limit is None or len(batch) < 2:
            return deadline_ms
        size = max(map(_size, batch))
        if size <= limit:
            return deadline_ms
        due = clock.monotonic() + (deadline_ms or self._store.deadline_ms) / 1000
        probe = AmqpMessage(key=_NO_QUEUE, id=batch[0].id, body=bytes(size), headers={})
        self._send(self._setup_for(queue), [probe], [None], queue=queue, deadline_ms=deadline_ms)
        self._size_limit = None  # an operator has raised it
        return max(1, int((due - clock.monotonic()) * 1000))

    def _check_sizes(
        self, queue: Declaration, batch: Sequence[AmqpMessage], limit: int, *, is_partial: bool
    ) -> None:
        """Raise if this batch, and not another on its channel, exceeded RabbitMQ's size limit."""
        size = max(map(_size, batch), default=0)
        if size <= limit:
            return
        problem = (
            f"A message for queue {queue.name!r} has {size} bytes, but RabbitMQ accepts at most "
            f"{limit}. Raise its max_message_size, or lower QUEUES['BODY_BYTES_MAX']."
        )
        if not is_partial:
            raise InvalidArgument(problem, name=queue.name, store=self._store.alias)
        raise OutcomeUnknown(
            f"{problem} The messages before it may have been published.",
            name=queue.name,
            store=self._store.alias,
            reason=PARTLY_REJECTED,
        )

    def _check_not_blocked(self, name: str | None) -> None:
        if self._store.blocked():
            raise StoreUnavailable(
                f"RabbitMQ store {self._store.alias!r} is blocking publishers because it is "
                "short of memory or disk space. Retry when its alarm has cleared.",
                name=name,
                store=self._store.alias,
                reason="blocked",
            )

    def _save_confirmed(
        self,
        op: str,
        confirmed_before: set[str],
        rest: Sequence[AmqpMessage],
        verdicts: Sequence[ConfirmStatus | None],
    ) -> int:
        """Remember which messages the broker confirmed, so that a retry with the same `op` skips
        them. Return their number.
        """
        confirmed = confirmed_before | {
            each.id
            for each, verdict in zip(rest, verdicts, strict=True)
            if verdict is ConfirmStatus.CONFIRMED
        }
        if confirmed:
            self._remember(op, confirmed)
        return len(confirmed)

    def _remember(self, op: str, confirmed: set[str]) -> None:
        self._partial[op] = confirmed
        while len(self._partial) > PARTIAL_CALLS_MAX:
            self._partial.popitem(last=False)

    def _partial_error(self, queue: Declaration, confirmed: int, count: int) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"Queue {queue.name!r} accepted {confirmed} of {count} messages. Publish again with "
            "the same op_id to send the rest.",
            name=queue.name,
            store=self._store.alias,
            reason=PARTLY_REJECTED,
        )

    def _rejection_error(
        self, queue: Declaration, responses: Counter[ConfirmStatus] | Counter[ConfirmStatus | None]
    ) -> QueueFull | Unroutable | StoreUnavailable:
        name, alias = queue.name, self._store.alias
        if responses[ConfirmStatus.UNROUTABLE]:
            return Unroutable(
                f"Queue {name!r} on {alias!r}, or its binding, was deleted from the broker, so "
                "nothing was published. Publish again to recreate it.",
                name=name,
                store=alias,
            )
        if not self._has_messages(queue):
            return StoreUnavailable(
                f"Queue {name!r} on {alias!r} rejected the messages, so nothing was published. "
                "The queue is not full, so it is probably down on the broker, unless it was "
                "full a moment ago.",
                name=name,
                store=alias,
            )
        return QueueFull(
            f"Queue {name!r} on {alias!r} has reached the length limit of the broker's policy, "
            "so nothing was published.",
            name=name,
            store=alias,
        )

    def _has_messages(self, queue: Declaration) -> bool:
        """Return whether the broker reports at least one message in the queue.

        After a rejected publish, this distinguishes a full queue from one that is down: a quorum
        queue without a leader reports no messages. Return False if the broker does not respond.
        """

        def steps(connection: RabbitMQConnection) -> Steps[bool]:
            return (yield from connection.count(topology.queue_name(queue.name))) > 0

        try:
            return self._store.run(
                steps, role=ConnectionRole.PUBLISH, mutates=False, deadline_ms=INSPECT_DEADLINE_MS
            )
        except CoordinationError:
            return False


def _size(message: AmqpMessage) -> int:
    return len(message.body.encode() if isinstance(message.body, str) else message.body)
