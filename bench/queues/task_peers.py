"""Lists the messaging and task libraries that are compared on each server."""

from functools import partial

from bench.harness.addresses import rabbitmq_url, redis_url
from bench.queues import case_names, celery_peer, dramatiq_peer, kombu_peer, procrastinate_peer
from bench.queues.implementation import BATCH_SIZE, QueueImplementation
from bench.queues.rabbitmq_peers import left, make

_classic = partial(make, arguments={})
_broker_url = partial(redis_url, 0)


def _nothing(name: str) -> None:
    """Do nothing: the library's publisher creates the queue."""


ON_REDIS = (
    QueueImplementation(
        name=case_names.KOMBU_REDIS,
        publisher=partial(kombu_peer.publisher, _broker_url),
        consume=partial(kombu_peer.consume, _broker_url),
        make=_nothing,
        left=kombu_peer.left_in_redis,
    ),
    QueueImplementation(
        name=case_names.DRAMATIQ_REDIS,
        publisher=partial(dramatiq_peer.publisher, dramatiq_peer.on_redis),
        consume=partial(dramatiq_peer.consume, dramatiq_peer.on_redis),
        make=_nothing,
        left=dramatiq_peer.left_in_redis,
    ),
    QueueImplementation(
        name=case_names.CELERY_REDIS,
        publisher=partial(celery_peer.publisher, _broker_url),
        consume=partial(celery_peer.consume, _broker_url),
        make=_nothing,
        left=kombu_peer.left_in_redis,
    ),
)
ON_RABBITMQ = (
    QueueImplementation(
        name=case_names.KOMBU_RABBITMQ,
        publisher=partial(kombu_peer.publisher, rabbitmq_url),
        consume=partial(kombu_peer.consume, rabbitmq_url),
        make=_classic,
        left=left,
    ),
    QueueImplementation(
        name=case_names.DRAMATIQ_RABBITMQ,
        publisher=partial(dramatiq_peer.publisher, dramatiq_peer.on_rabbitmq),
        consume=partial(dramatiq_peer.consume, dramatiq_peer.on_rabbitmq),
        make=dramatiq_peer.make_in_rabbitmq,
        left=dramatiq_peer.left_in_rabbitmq,
    ),
    QueueImplementation(
        name=case_names.CELERY_RABBITMQ,
        publisher=partial(celery_peer.publisher, rabbitmq_url),
        consume=partial(celery_peer.consume, rabbitmq_url),
        make=_classic,
        left=left,
    ),
)
ON_POSTGRESQL = tuple(
    QueueImplementation(
        name=name,
        publisher=procrastinate_peer.publisher,
        consume=procrastinate_peer.consume,
        make=_nothing,
        left=procrastinate_peer.left,
        batch=batch,
    )
    for name, batch in ((case_names.PROCRASTINATE_BATCH, BATCH_SIZE), (case_names.PROCRASTINATE, 1))
)
