"""The dramatiq case: one worker with the default 8 threads."""

import threading
from collections.abc import Callable, Sequence
from typing import Any

import redis

from bench.harness.addresses import rabbitmq_url, redis_url
from bench.queues import rabbitmq_peers
from bench.queues.implementation import WAIT_S, Progress, Publish

Broker = Callable[[], Any]


def on_redis() -> Any:
    """Return a broker on the benchmark's Redis."""
    from dramatiq.brokers.redis import RedisBroker

    return RedisBroker(url=redis_url(0))


def on_rabbitmq() -> Any:
    """Return a RabbitMQ broker with publisher confirms."""
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    return RabbitmqBroker(url=rabbitmq_url(), confirm_delivery=True)


def publisher(broker: Broker, name: str) -> Publish:
    """Return a function that publishes messages one by one."""
    actor = _actor(broker(), name, lambda body: None)

    def publish(bodies: Sequence[str]) -> None:
        for body in bodies:
            actor.send(body)

    return publish


def consume(broker: Broker, name: str, progress: Progress) -> None:
    """Run a worker until all messages have been consumed."""
    import dramatiq

    mutex, own = threading.Lock(), broker()

    def work(body: str) -> None:
        with mutex:
            progress.received([body])

    _actor(own, name, work)
    worker = dramatiq.Worker(own)
    worker.start()
    progress.ready()
    while not progress.complete:
        threading.Event().wait(WAIT_S)
    worker.stop()


def left_in_redis(name: str) -> int:
    """Return the number of unacked messages, and delete the queue."""
    client: Any = redis.Redis.from_url(redis_url(0))
    left: int = client.hlen(f"dramatiq:{name}.msgs")
    client.delete(f"dramatiq:{name}", f"dramatiq:{name}.msgs")
    return left


def make_in_rabbitmq(name: str) -> None:
    """Declare the queue and its delay and dead-letter queues."""
    on_rabbitmq().declare_queue(name, ensure=True)


def left_in_rabbitmq(name: str) -> int:
    """Return the number of messages left in all three queues, and delete them."""
    return sum(rabbitmq_peers.left(f"{name}{suffix}") for suffix in ("", ".DQ", ".XQ"))


def _actor(broker: Any, name: str, work: Callable[[str], None]) -> Any:
    import dramatiq

    return dramatiq.actor(work, broker=broker, actor_name="work", queue_name=name)
