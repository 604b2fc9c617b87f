"""The exchanges, queues and bindings that make up a Concord queue on RabbitMQ.

Every queue is a durable quorum queue with the same arguments, so that redeclaring a queue never
conflicts with the broker. Concord counts attempts itself, and the broker's delivery limit is only a
safety net. RabbitMQ 3.10 counts a delivery whenever a channel closes, even if no handler started on
the message, so a low limit would dead-letter healthy messages.

A delayed message waits in a delay queue, and returns to its original queue when its TTL ends. There
is one delay queue per delay length, because RabbitMQ expires only the message at the head of a
queue.
"""

from collections.abc import Callable
from typing import Any

from coordination.connections import per_test_namespace
from coordination.connections.rabbitmq.store import (
    NOT_FOUND,
    PRECONDITION_FAILED,
    Channel,
    ConnectionRole,
    RabbitMQConnection,
    RabbitMQRefused,
    RabbitMQStore,
    Steps,
)
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.queues.core.types import Declaration

QUEUES, DEAD = "concord.queues", "concord.dead"
"""The names of two exchanges whose routing key is a queue's name. `QUEUES` routes to that queue,
and `DEAD` to its dead-letter queue.
"""
QUEUE, DELAY = "concord.queue.", "concord.delay."

DELIVERIES_MAX = 10_000
REPUBLISH_AFTER_DELIVERIES = DELIVERIES_MAX // 2
"""A message is republished after this many deliveries, which resets the broker's delivery count.

Only a message that crashes its consumers can then reach the broker's limit, `DELIVERIES_MAX`.
"""
DELAY_BUCKET_MS_MIN = 64
DELAY_BUCKET_MS_MAX = 32 * 86_400_000


def queue_name(name: str) -> str:
    """Return the broker's name for a Concord queue."""
    return server_name(QUEUE + name)


def server_name(name: str) -> str:
    """Return the broker's name for a queue or exchange. During a test that uses
    `coordination.testing`, the name includes the test's namespace.
    """
    test = per_test_namespace.current
    return name if test is None else name.replace(".", f".{test.name}.", 1)


def _note_for_cleanup(store: str, *, queues: list[str], exchanges: list[str]) -> None:
    if (test := per_test_namespace.current) is not None:
        test.rabbitmq_queues.update((store, name) for name in queues)
        test.rabbitmq_exchanges.update((store, name) for name in exchanges)


def delay_bucket_ms(delay_ms: int) -> int:
    """Round a delay up to the TTL of one of the shared delay queues, which is at most 50% longer.

    The TTLs are 64, 96, 128, 192 ms and so on, so a few queues serve all delays.
    """
    bucket = DELAY_BUCKET_MS_MIN
    while bucket < delay_ms:
        if delay_ms <= bucket * 3 // 2:
            return bucket * 3 // 2
        bucket *= 2
    return bucket


def declare(connection: RabbitMQConnection, queue: Declaration, *, store: str) -> Steps[None]:
    """Declare a queue and its dead-letter queue, unless this connection already did.

    Raises InvalidArgument if a queue of that name exists with different arguments.
    """
    known = (queue.name, queue.dead_letter)
    if known in connection.declared:
        return
    names = [queue.name] if queue.dead_letter is None else [queue.name, queue.dead_letter]
    queues, dead = server_name(QUEUES), server_name(DEAD)
    _note_for_cleanup(store, queues=[queue_name(name) for name in names], exchanges=[queues, dead])
    # Use a separate channel, because the broker closes a channel on any error.
    channel = yield from connection.channel()
    try:
        yield channel.declare_exchange(queues, "direct")
        yield channel.declare_exchange(dead, "direct")
        for name in names:
            yield channel.declare(queue_name(name), _arguments(dead, key=name))
            yield channel.bind(queue_name(name), queues, name)
        if queue.dead_letter is not None:
            yield channel.bind(queue_name(queue.dead_letter), dead, queue.name)
    except RabbitMQRefused as error:
        raise _translate_error(error, queue.name, store=store) from error
    connection.declared.add(known)
    yield channel.send_close()


def run_on_consumer[T](
    store: RabbitMQStore,
    queue: Declaration,
    steps: Callable[[RabbitMQConnection], Steps[T]],
    *,
    needs_queue: bool = False,
    deadline_ms: int | None = None,
) -> T:
    """Run the AMQP calls in `steps` on the connection used for consuming, and return their result.

    The calls are retried once if the queue was deleted, or if the broker closed the channel because
    an ack was overdue. Pass `needs_queue` for calls that the broker answers only while the queue is
    available; a timeout is then reported as a failure of that queue. Raises StoreUnavailable.
    """

    def with_retry(connection: RabbitMQConnection) -> Steps[T]:
        try:
            return (yield from steps(connection))
        except RabbitMQRefused as error:
            if error.status not in (NOT_FOUND, PRECONDITION_FAILED):
                raise
        connection.declared.clear()
        return (yield from steps(connection))

    blamed = queue.name if needs_queue else None
    try:
        return store.run(
            with_retry,
            role=ConnectionRole.CONSUME,
            queue=blamed,
            mutates=False,
            deadline_ms=deadline_ms,
        )
    except RabbitMQRefused as error:
        raise StoreUnavailable(
            f"Queue {queue.name!r}: {error}",
            name=queue.name,
            store=store.alias,
            reason=error.reason,
        ) from error


def unbind_dead(
    connection: RabbitMQConnection, name: str, dead_letter: str, *, store: str
) -> Steps[None]:
    """Remove the binding through which RabbitMQ itself moves dead letters from queue `name` to
    `dead_letter`.
    """
    channel = yield from connection.channel()
    try:
        yield channel.unbind(queue_name(dead_letter), server_name(DEAD), name)
    except RabbitMQRefused as error:
        raise _translate_error(error, name, store=store) from error
    yield channel.send_close()


def declare_delay_bucket(
    connection: RabbitMQConnection, delay_ms: int, *, store: str
) -> Steps[str]:
    """Declare the shared queue that holds messages for `delay_ms` before returning them to their
    own queue. Return the name of its exchange.
    """
    name, queues = server_name(f"{DELAY}{delay_ms}"), server_name(QUEUES)
    if name not in connection.declared:
        _note_for_cleanup(store, queues=[name], exchanges=[name, queues])
        channel: Channel = yield from connection.channel()
        try:
            yield channel.declare_exchange(queues, "direct")
            yield channel.declare_exchange(name, "fanout")
            # Without a dead-letter routing key, a message keeps the key that it was published with.
            yield channel.declare(name, _arguments(queues) | {"x-message-ttl": delay_ms})
            yield channel.bind(name, name, "")
        except RabbitMQRefused as error:
            raise _translate_error(error, name, store=store) from error
        connection.declared.add(name)
        yield channel.send_close()
    return name


def _arguments(exchange: str, *, key: str | None = None) -> dict[str, Any]:
    arguments: dict[str, Any] = {
        "x-queue-type": "quorum",
        "x-dead-letter-exchange": exchange,
        # Confirm moves between queues too. The broker allows that only with this overflow mode.
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
    }
    if key is not None:
        arguments |= {"x-dead-letter-routing-key": key, "x-delivery-limit": DELIVERIES_MAX}
    return arguments


def _translate_error(
    error: RabbitMQRefused, name: str, *, store: str
) -> InvalidArgument | StoreUnavailable:
    if error.status == PRECONDITION_FAILED:
        return InvalidArgument(
            f"Queue {name!r} on {store!r} already exists on the broker with other arguments: "
            f"{error.reason}. Delete it there, or choose another name.",
            name=name,
            store=store,
            reason=error.reason,
        )
    return StoreUnavailable(
        f"Queue {name!r} on {store!r}: {error}", name=name, store=store, reason=error.reason
    )
