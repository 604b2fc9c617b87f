"""The Redis streams cases: a consumer group through redis-py, one by one and pipelined."""

from functools import partial
from typing import Any

import redis

from bench.harness.addresses import redis_url
from bench.queues import case_names
from bench.queues.implementation import BATCH_SIZE, WAIT_S, Progress, Publish, QueueImplementation

GROUP, CONSUMER = "bench", "one"


def _client() -> Any:
    return redis.Redis.from_url(redis_url())


def _make(name: str) -> None:
    _client().xgroup_create(name, GROUP, id="0", mkstream=True)


def _left(name: str) -> int:
    """Count the unacked messages and delete the stream. Unread ones count as lost elsewhere."""
    client = _client()
    left: int = client.xpending(name, GROUP)["pending"]
    client.delete(name)
    return left


def _publisher(name: str) -> Publish:
    client = _client()

    def publish(bodies: list[str]) -> None:
        pipeline = client.pipeline(transaction=False)
        for body in bodies:
            pipeline.xadd(name, {"body": body})
        pipeline.execute()

    def publish_one(bodies: list[str]) -> None:
        client.xadd(name, {"body": bodies[0]})

    return lambda bodies: (publish if len(bodies) > 1 else publish_one)(list(bodies))


def _consume(name: str, progress: Progress, *, count: int) -> None:
    client = _client()
    client.ping()
    progress.ready()
    while not progress.complete:
        reply = client.xreadgroup(
            GROUP, CONSUMER, {name: ">"}, count=count, block=int(WAIT_S * 1000)
        )
        if not reply:
            continue
        entries = reply[0][1] if isinstance(reply, list) else reply[name.encode()][0]
        progress.received([fields[b"body"].decode() for _, fields in entries])
        client.xack(name, GROUP, *(id_ for id_, _ in entries))
        progress.acked()


def _streams(name: str, count: int) -> QueueImplementation:
    return QueueImplementation(
        name=name,
        publisher=_publisher,
        consume=partial(_consume, count=count),
        make=_make,
        left=_left,
        batch=count,
    )


IMPLEMENTATIONS = (_streams(case_names.STREAMS, BATCH_SIZE), _streams(case_names.STREAMS_ONE, 1))
