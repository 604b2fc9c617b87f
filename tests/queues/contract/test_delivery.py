"""A published message is delivered once per attempt, and deleted when it is acked."""

from enum import IntEnum

import pytest

from coordination import Message
from coordination.exceptions import StaleReceipt
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability
from tests.support.queues.consumption import balanced

pytestmark = pytest.mark.cases(quick="all", newest="all", valkey="redis")


ALSO_ON_CLUSTER = True


def test_published_message_is_delivered_and_deleted_on_ack(q: Queue) -> None:
    id_ = q.publish({"to": "ann", "n": [1, 2.5, None, "ü\n"]}, headers={"trace": "t-1"})
    (message,) = q.reserve(wait=20)
    assert (message.id, message.attempts) == (id_, 1)
    assert message.body == {"to": "ann", "n": [1, 2.5, None, "ü\n"]}
    assert message.headers == {"trace": "t-1"}
    message.ack()
    stats = q.stats()
    assert (stats.ready, stats.delayed, stats.in_flight) == (0, 0, 0)
    assert q.reserve() == []


def test_messages_are_delivered_in_publishing_order(q: Queue) -> None:
    q.publish_many(range(20))
    taken = list(q.reserve(batch=12, wait=5))
    while len(taken) < 20:
        taken += q.reserve(batch=12, wait=5)
    assert [message.body for message in taken] == list(range(20))
    q.ack(taken)


@pytest.mark.needs(Capability.PRIORITY)
def test_higher_priorities_are_delivered_first(q: Queue) -> None:
    urgency = IntEnum("urgency", {"NOW": 9})
    messages = [Message("high", priority=urgency.NOW), Message("middle", priority=5)]
    q.publish_many([Message("low"), *messages])
    assert [each.body for each in q.reserve(batch=3)] == ["high", "middle", "low"]


@pytest.mark.needs(Capability.REJECTS_STALE_RECEIPTS)
def test_second_ack_is_stale(q: Queue) -> None:
    q.publish("once")
    (message,) = q.reserve(wait=20)
    message.ack()
    with pytest.raises(StaleReceipt) as raised:
        message.ack()
    assert raised.value.receipts == (message.receipt,)


def test_nacked_message_is_redelivered_with_next_attempt(q: Queue) -> None:
    q.publish("again")
    (first,) = q.reserve(wait=20)
    first.nack(delay=0, error="no luck")
    (second,) = q.reserve(wait=20)
    assert (second.id, second.attempts) == (first.id, 2)
    second.ack()


@pytest.mark.needs(Capability.EXPIRY)
def test_messages_with_and_without_options_keep_their_order(q: Queue) -> None:
    for n in range(0, 9, 3):
        q.publish_many([n, Message(n + 1, expires=60), n + 2])
        q.publish_many([f"{n}a", f"{n}b"])
    found: list[object] = []
    while taken := q.reserve(batch=4):
        found += [each.body for each in taken]
        q.ack(taken)
    assert found == [each for n in range(0, 9, 3) for each in (n, n + 1, n + 2, f"{n}a", f"{n}b")]


@pytest.mark.parametrize("batch", [1, 7, 64, 1000])
def test_batch_can_be_reserved_and_settled_in_parts(q: Queue, batch: int) -> None:
    ids = q.publish_many(range(150)) + [q.publish(n) for n in range(150, 160)]
    found = []
    for turn in range(10_000):
        taken = q.reserve(batch=batch)
        if not taken:
            break
        found += [each.id for each in taken]
        if turn % 3 == 0:
            q.ack(taken)
        elif turn % 3 == 1:
            q.ack(taken[1::2])
            q.ack(taken[::2])
        else:
            for each in taken:
                each.ack()
    assert found == ids
    assert q.stats().held == 0
    balanced(q)
