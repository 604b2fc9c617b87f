"""Queues can be drained and operated while Redis is out of memory."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from coordination import Message, queue
from coordination.exceptions import OutcomeUnknown, QueueFull, StaleReceipt, StoreUnavailable
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import balanced
from tests.support.waiting import pass_time


@pytest.fixture
def full(own: OwnRedis) -> Iterator[Callable[[], None]]:
    """Yield a function that puts the server at its memory limit."""
    with own.client() as client:

        def fill() -> None:
            client.config_set("maxmemory-policy", "noeviction")
            client.config_set("maxmemory", 1)

        yield fill


OF_ALL_KINDS = [
    *(Message(n, group="g", expires=3600) for n in range(3)),
    *(Message(n, priority=n % 3) for n in range(3, 6)),
]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("batch", [range(6), OF_ALL_KINDS], ids=["plain", "of all kinds"])
@pytest.mark.parametrize("attempts", [3, 1], ids=["comes again", "dies"])
def test_queue_can_be_drained_at_maxmemory(
    full: Callable[[], None], batch: Sequence[Any], attempts: int
) -> None:
    q = queue("a", visibility=0.5, max_attempts=attempts)
    q.publish_many(batch)
    assert q.reserve(batch=2)  # never settled
    full()
    with pytest.raises(StoreUnavailable):
        q.publish("more")
    pass_time(0.6)
    done = 0
    while taken := q.reserve(batch=2):
        q.extend(taken)
        q.ack(taken)
        done += len(taken)
    letters = queue("a.dlq")
    while taken := letters.reserve(batch=2):
        letters.ack(taken)
        done += len(taken)
    assert done == 6
    balanced(q)


def test_everything_but_publishing_works_at_maxmemory(
    full: Callable[[], None],
) -> None:
    q = queue("a", visibility=30)
    q.publish_many(OF_ALL_KINDS)
    taken = q.reserve(batch=3)
    full()
    q.pause(publishing=False)
    assert q.reserve(wait=0.2) == []
    q.resume()
    q.nack(taken[0], delay=0)
    q.reject(taken[1])
    taken[2].extend(20)
    taken[2].ack()
    with pytest.raises(StaleReceipt):
        taken[2].ack()
    assert q.redrive() == 1
    assert q.purge() == 5
    assert q.purge() == 0
    balanced(q)


def test_partly_applied_bulk_operation_reports_its_count(own: OwnRedis) -> None:
    q = queue("a")
    q.publish_many(range(500))
    with pytest.raises(OutcomeUnknown, match="200 messages") as raised:
        q.purge(progress=lambda _done: own.kill())
    assert raised.value.applied is None
    own.start()
    bounded = queue("b", max_length=300)
    assert bounded.declared.max_length == 300
    q.publish_many(range(500))
    with pytest.raises(QueueFull, match="300 messages") as full:
        q.move("b")
    assert full.value.applied is None
    assert bounded.stats().ready == 300
