"""The cases of Concord's queues on every store, through the public API."""

import threading
from collections.abc import Callable, Sequence
from functools import partial

from bench.harness.addresses import require_store
from bench.queues import case_names
from bench.queues.implementation import BATCH_SIZE, WAIT_S, Progress, Publish, QueueImplementation
from coordination import queue

Consume = Callable[[str, str, Progress], None]


def _publisher(name: str, *, using: str) -> Publish:
    bench_queue = queue(name, using=using)
    bench_queue.stats()  # Connect before the clock starts, as the peers do.

    def publish(bodies: Sequence[str]) -> None:
        if len(bodies) == 1:
            bench_queue.publish(bodies[0])
        else:
            bench_queue.publish_many(bodies)

    return publish


def _in_batches(using: str, name: str, progress: Progress) -> None:
    bench_queue = queue(name, using=using)
    bench_queue.reserve(BATCH_SIZE)
    progress.ready()
    while not progress.complete:
        deliveries = bench_queue.reserve(BATCH_SIZE, wait=WAIT_S)
        if deliveries:
            progress.received([each.body for each in deliveries])
            bench_queue.ack(deliveries)
            progress.acked()
    bench_queue.stats()  # Also flushes the acks that are sent to RabbitMQ later.


def _one_by_one(using: str, name: str, progress: Progress) -> None:
    bench_queue = queue(name, using=using)
    bench_queue.reserve()
    progress.ready()
    while not progress.complete:
        for message in bench_queue.consume(wait=WAIT_S):
            progress.received([message.body])
            message.ack()
            progress.acked()
    bench_queue.stats()


def _running(using: str, name: str, progress: Progress) -> None:
    """Consume with `run()`, whose threads ack after the handler returns."""
    bench_queue, stop, mutex = queue(name, using=using), threading.Event(), threading.Lock()
    bench_queue.reserve()

    def handle(body: str) -> None:
        with mutex:
            progress.received([body])

    def watch() -> None:
        progress.ready()
        while not progress.complete:
            stop.wait(WAIT_S)
        stop.set()

    watcher = threading.Thread(target=watch)
    watcher.start()
    bench_queue.run(lambda message: handle(message.body), stop=stop)
    watcher.join()
    bench_queue.stats()


def _make(name: str, *, using: str) -> None:
    require_store(using)
    queue(name, using=using, visibility=30).stats()


def _left(name: str, *, using: str) -> int:
    bench_queue = queue(name, using=using)
    if using == "rabbitmq":
        # An acked message may still be on the broker; it is dropped when it is redelivered.
        return len(bench_queue.reserve(BATCH_SIZE, wait=WAIT_S))
    stats = bench_queue.stats()
    return (stats.ready or 0) + (stats.delayed or 0) + (stats.in_flight or 0) + (stats.dead or 0)


def _implementation(
    name: str, using: str, consume: Consume, *, batch: int = BATCH_SIZE
) -> QueueImplementation:
    return QueueImplementation(
        name=name,
        publisher=partial(_publisher, using=using),
        consume=partial(consume, using),
        make=partial(_make, using=using),
        left=partial(_left, using=using),
        batch=batch,
    )


ON_REDIS = (
    _implementation(case_names.CONCORD, "redis", _in_batches),
    _implementation(case_names.CONCORD_ONE, "redis", _one_by_one, batch=1),
    _implementation(case_names.CONCORD_RUN, "redis", _running),
)
ON_RABBITMQ = (
    _implementation(case_names.CONCORD_RABBITMQ, "rabbitmq", _in_batches),
    _implementation(case_names.CONCORD_RABBITMQ_ONE, "rabbitmq", _one_by_one, batch=1),
    _implementation(case_names.CONCORD_RABBITMQ_RUN, "rabbitmq", _running),
)
ON_DATABASES = (
    _implementation(case_names.CONCORD_POSTGRESQL, "database", _in_batches),
    _implementation(case_names.CONCORD_POSTGRESQL_ONE, "database", _one_by_one, batch=1),
    _implementation(case_names.CONCORD_POSTGRESQL_RUN, "database", _running),
    _implementation(case_names.CONCORD_SQLITE, "sqlite", _in_batches),
    _implementation(case_names.CONCORD_SQLITE_ONE, "sqlite", _one_by_one, batch=1),
)
