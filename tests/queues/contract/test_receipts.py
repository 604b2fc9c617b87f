"""A receipt identifies one attempt, and a stale receipt cannot affect the message."""

import dataclasses
from collections.abc import Callable

import pytest

from coordination import queue
from coordination.exceptions import InvalidArgument, StaleReceipt
from coordination.queues.api import Queue
from coordination.queues.client import op_ids
from coordination.queues.core.types import Capability, SettleAction, Settlement
from coordination.queues.stores.protocol import QueueStore
from tests.support.queues.consumption import balanced, one
from tests.support.waiting import pass_time

ALSO_ON_CLUSTER = True

pytestmark = pytest.mark.needs(Capability.REJECTS_STALE_RECEIPTS)


@pytest.mark.parametrize("verb", ["ack", "nack", "reject", "extend"])
def test_stale_receipt_is_rejected_and_changes_nothing(
    made: Callable[..., Queue], verb: str
) -> None:
    q = made(visibility=0.05)
    q.publish("x")
    first = one(q)
    q.redeclare(visibility=60)
    second = one(q)
    assert (second.id, second.attempts) == (first.id, 2)
    with pytest.raises(StaleReceipt) as raised:
        getattr(first, verb)()
    assert raised.value.receipts == (first.receipt,)
    assert raised.value.applied is False
    second.ack()
    balanced(q)


def test_batch_rejects_only_its_stale_receipts(q: Queue) -> None:
    q.publish_many(range(3))
    taken = q.reserve(batch=3)
    taken[1].ack()
    with pytest.raises(StaleReceipt) as raised:
        q.ack(taken)
    assert raised.value.receipts == (taken[1].receipt,)
    assert all(each.settled for each in taken)
    assert q.stats().held == 0
    balanced(q)


def test_duplicate_receipt_in_one_call_acks_once(q: Queue) -> None:
    q.publish("x")
    message = one(q)
    with pytest.raises(StaleReceipt):
        q.ack([message, message])
    assert q.stats().held == 0
    balanced(q)


def test_repeated_ack_returns_first_result(q: Queue, store: QueueStore) -> None:
    q.publish("x")
    settlement = Settlement(one(q).receipt, SettleAction.ACK)
    op = op_ids.new()
    for _ in range(2):
        assert store.settle(q.declared, [settlement], op=op, result_ttl_ms=10_000) == [True]
    other = op_ids.new()
    assert store.settle(q.declared, [settlement], op=other, result_ttl_ms=10_000) == [False]
    balanced(q)


def test_repeated_reserve_returns_same_messages(q: Queue, store: QueueStore) -> None:
    q.publish_many(range(4))
    op = op_ids.new()
    first = store.reserve(q.declared, op=op, count=3, result_ttl_ms=10_000).messages
    again = store.reserve(q.declared, op=op, count=3, result_ttl_ms=10_000).messages
    assert [each.receipt for each in again] == [each.receipt for each in first]
    assert len(first) == 3
    q.ack([first[0].receipt])
    left = store.reserve(q.declared, op=op, count=3, result_ttl_ms=10_000).messages
    assert [each.id for each in left] == [each.id for each in first[1:]]


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXTEND, Capability.PORTABLE_RECEIPTS)
def test_repeated_reserve_renews_its_leases(made: Callable[..., Queue]) -> None:
    q = made(visibility=3)
    q.publish_many(["kept", "lost"])
    first, _ = q.reserve(2, op_id="task-1")
    pass_time(1.6)
    kept, lost = again = q.reserve(2, op_id="task-1")
    assert [each.body for each in again] == ["kept", "lost"]
    q.nack(lost.receipt, delay=0)
    pass_time(1.5)
    # The first lease would have ended by now.
    assert kept.trusted_until > first.trusted_until + 1.5
    assert [each.body for each in q.reserve(2)] == ["lost"]
    kept.ack()


@pytest.mark.guarantee(name="idempotency")
@pytest.mark.cases(quick="all")
def test_op_id_publishes_once(q: Queue) -> None:
    first = q.publish({"n": 1}, op_id="task-1")
    assert q.publish({"n": 1}, op_id="task-1") == first
    assert q.publish_many(["a", "b"], op_id="task-2") == q.publish_many(["a", "b"], op_id="task-2")
    assert q.stats().ready == 3
    one(q).ack()
    q.publish({"n": 1}, op_id="task-1")
    assert q.stats().ready == 2


@pytest.mark.needs(Capability.PORTABLE_RECEIPTS)
def test_receipt_can_be_settled_through_another_handle(q: Queue, using: str) -> None:
    q.publish("x")
    receipt = one(q).receipt
    queue(q.name, using=using).ack(receipt)
    assert q.stats().held == 0


@pytest.mark.parametrize(
    "receipt", ["", "x", "1", "1.", ".a.b", "1.a b", "1.\ud800", "1.a\nb.c", "9" * 5000, 7, None]
)
def test_malformed_receipt_is_rejected(q: Queue, receipt: object) -> None:
    with pytest.raises(InvalidArgument):
        q.ack([receipt])  # type: ignore[list-item]


@pytest.mark.parametrize("verb", ["ack", "nack", "reject"])
@pytest.mark.parametrize(
    "receipt", ["1.0123456789abcdef.nobody", "1.a.b,c", '1.a."', "7.x", "1...", "0.a.b"]
)
def test_unknown_receipt_is_stale(q: Queue, verb: str, receipt: str) -> None:
    q.publish("x")
    with pytest.raises(StaleReceipt):
        getattr(q, verb)([receipt])
    assert one(q).attempts == 1
    balanced(q)


def test_declarations_compare_by_value(q: Queue) -> None:
    assert dataclasses.replace(q.declared) == q.declared
