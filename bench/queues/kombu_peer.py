"""The kombu case, configured as Celery does, on either broker."""

from collections.abc import Callable, Sequence
from typing import Any

import redis

from bench.harness.addresses import redis_url
from bench.queues.implementation import BATCH_SIZE, WAIT_S, Progress, Publish


def publisher(url: Callable[[], str], name: str) -> Publish:
    """Return a function that publishes messages one by one, with confirms on RabbitMQ."""
    producer = _connection(url).Producer(serializer="json")
    queue = _queue(name)

    def publish(bodies: Sequence[str]) -> None:
        for body in bodies:
            producer.publish(body, routing_key=name, delivery_mode="persistent", declare=[queue])

    return publish


def consume(url: Callable[[], str], name: str, progress: Progress) -> None:
    """Consume all messages, acking each separately."""
    from kombu import Consumer

    def on_message(body: str, message: Any) -> None:
        progress.received([body])
        message.ack()
        progress.acked()

    with (
        _connection(url) as connection,
        Consumer(connection, [_queue(name)], callbacks=[on_message], prefetch_count=BATCH_SIZE),
    ):
        progress.ready()
        while not progress.complete:
            try:
                connection.drain_events(timeout=WAIT_S)
            except TimeoutError:
                continue


def left_in_redis(name: str) -> int:
    """Count this queue's ready messages and all queues' unacked ones, and delete the queue."""
    client: Any = redis.Redis.from_url(redis_url(0))
    left: int = client.llen(name) + client.hlen("unacked")
    client.delete(name)
    return left


def _connection(url: Callable[[], str]) -> Any:
    from kombu import Connection

    options = {"confirm_publish": True} if url().startswith("amqp") else {}
    return Connection(url(), transport_options=options)


def _queue(name: str) -> Any:
    from kombu import Queue

    return Queue(name, routing_key=name, durable=True)
