"""How much one `reserve` call returns from RabbitMQ."""

import pytest

from coordination.queues.api import Delivery, Queue
from coordination.queues.core.types import BATCH_BYTES_MAX

pytestmark = pytest.mark.cases(newest="all")


def test_reserve_respects_the_byte_limit(q: Queue) -> None:
    body = "x" * 200_000
    for _ in range(3):
        q.publish_many([body] * 50)
    taken: list[Delivery] = []
    while found := q.reserve(batch=1000):
        assert sum(len(each.body) for each in found) <= BATCH_BYTES_MAX
        taken += found
    assert [each.attempts for each in taken] == [1] * 150
    q.ack(taken)


def test_many_small_messages_are_reserved_in_one_call(q: Queue) -> None:
    q.publish_many(range(1000))
    assert [each.body for each in q.reserve(batch=1000)] == list(range(1000))
