"""An op id identifies one call on one queue."""

from typing import Any

import pytest

from coordination import Message, queue
from coordination.exceptions import InvalidArgument
from coordination.queues import tasks
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability
from tests.support.queues.consumption import balanced, drained, one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(quick=1, newest="rabbitmq", valkey="redis")


def test_same_op_id_on_two_queues_keeps_both_dead_letters(name: str, using: str) -> None:
    shared = queue(f"{name}:dead", using=using)
    kept = [f"{name}:{word}" for word in ("mail", "invoice")]
    for each in kept:
        q = queue(each, using=using, dead_letter=shared.name)
        q.publish(each, op_id="order-7")
        one(q).reject(error="nonsense")
    until(lambda: shared.stats().ready == len(kept))
    letters = drained(shared)
    assert sorted((letter.body, letter.source) for letter in letters) == sorted(
        zip(kept, kept, strict=True)
    )
    balanced(shared)


@pytest.mark.needs(Capability.MOVE, Capability.PRIORITY)
def test_same_op_id_on_two_queues_keeps_both_messages_after_move(
    q: Queue, name: str, using: str
) -> None:
    other = queue(f"{name}:other", using=using)
    q.publish("mail", op_id="order-7", priority=1)
    other.publish("invoice", op_id="order-7", priority=1)
    assert other.move(q.name) == 1
    assert sorted(each.body for each in drained(q)) == ["invoice", "mail"]
    for each in (q, other):
        balanced(each)


@pytest.mark.parametrize(
    ("first", "other"),
    [
        (["a"], ["b"]),
        ([1, 2], [1, 2, 3]),
        ([1, 2], [1]),
        ([1, 2], [2, 1]),
        (["a"], [Message("a", headers={"h": 1})]),
    ],
)
def test_op_id_reused_with_other_messages_is_rejected(
    q: Queue, first: list[Any], other: list[Any]
) -> None:
    ids = q.publish_many(first, op_id="order-7")
    for _ in range(2):
        with pytest.raises(InvalidArgument, match="op_id"):
            q.publish_many(other, op_id="order-7")
    assert q.publish_many(first, op_id="order-7") == ids
    assert [each.body for each in drained(q)] == first
    balanced(q)


@pytest.mark.needs(Capability.PRIORITY)
def test_op_id_reused_with_other_options_is_rejected(q: Queue) -> None:
    with_priority = [Message({"b": 1, "a": 2}, priority=2)]
    ids = q.publish_many(with_priority, op_id="order-7")
    for other in ([{"b": 1, "a": 2}], with_priority * 2):
        with pytest.raises(InvalidArgument, match="op_id"):
            q.publish_many(other, op_id="order-7")
    # The order of keys does not change the digest.
    assert q.publish_many([Message({"a": 2, "b": 1}, priority=2)], op_id="order-7") == ids
    assert len(drained(q)) == 1
    balanced(q)


@pytest.mark.needs(Capability.DEDUP)
def test_retry_of_a_duplicate_returns_the_original_id(q: Queue) -> None:
    first = q.publish("x", dedup_id="d")
    for _ in range(2):
        assert q.publish("x", dedup_id="d", op_id="order-7") == first
    with pytest.raises(InvalidArgument, match="op_id"):
        q.publish("x", op_id="order-7")
    assert len(drained(q)) == 1
    balanced(q)


@pytest.mark.needs(Capability.PORTABLE_RECEIPTS)
def test_op_id_can_be_reused_for_other_receipts(q: Queue, using: str) -> None:
    q.publish_many(range(3))
    receipts = [each.receipt for each in q.reserve(batch=3)]
    for some in (receipts[:1], receipts[1:], receipts[:1]):
        told = tasks.ack_messages(q.name, some, op_id="task-1", using=using)
        assert told == {"settled": len(some)}
    assert q.stats().held == 0
    balanced(q)
