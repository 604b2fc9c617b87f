"""Delay, priority, groups, dedup, expiry, max_length and pause."""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from coordination import Message
from coordination.exceptions import QueueFull, QueuePaused
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability, MessageState
from tests.support.queues.consumption import DEADLINE_S, balanced, drained, one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.cases(newest="rabbitmq")


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.DELAY)
def test_delayed_message_is_delivered_when_due(q: Queue) -> None:
    q.publish("later", delay=2)
    q.publish("at", eta=datetime.now(UTC) + timedelta(seconds=2.5))
    q.publish("past", eta=datetime.now(UTC) - timedelta(seconds=60))
    assert [each.body for each in drained(q)] == ["past"]
    assert q.stats().delayed == 2
    assert one(q).body == "later"
    assert one(q).body == "at"


@pytest.mark.needs(Capability.GROUPS)
def test_group_is_delivered_one_at_a_time_in_order(q: Queue) -> None:
    q.publish_many([Message(("a", n), group="a") for n in range(3)])
    q.publish_many([Message(("b", n), group="b") for n in range(2)])
    first, other = q.reserve(batch=10)
    assert (first.body, other.body) == (["a", 0], ["b", 0])
    assert q.reserve(batch=10) == []
    first.nack(delay=0)
    again = one(q)
    assert (again.body, again.attempts) == (["a", 0], 2)
    again.ack()
    assert one(q).body == ["a", 1]
    other.reject()
    assert one(q).body == ["b", 1]
    balanced(q)


@pytest.mark.needs(Capability.GROUPS)
def test_group_continues_after_first_message_is_dead_lettered(made: Callable[..., Queue]) -> None:
    q = made(visibility=0.05, max_attempts=1)
    q.publish_many([Message(n, group="g") for n in range(3)])
    assert one(q).body == 0  # never settled, and this was its last attempt
    assert one(q).body == 1
    assert one(q).body == 2
    until(lambda: not q.reserve() and q.stats().dead == 3)
    balanced(q)


@pytest.mark.needs(Capability.DEDUP)
def test_dedup_id_publishes_once(q: Queue) -> None:
    first = q.publish("a", dedup_id="order-1")
    assert q.publish("b", dedup_id="order-1") == first
    ids = q.publish_many(
        [Message("c", dedup_id="order-2"), Message("d", dedup_id="order-2"), Message("e")]
    )
    assert ids[0] == ids[1] != ids[2]
    assert [each.body for each in drained(q)] == ["a", "c", "e"]
    assert q.publish("f", dedup_id="order-1") == first
    assert drained(q) == []
    balanced(q)


@pytest.mark.needs(Capability.DEDUP)
def test_dedup_id_is_scoped_to_its_queue(q: Queue, made: Callable[..., Queue], using: str) -> None:
    from coordination import queue

    other = queue(f"{q.name}:other", using=using)
    assert q.publish(1, dedup_id="x") != other.publish(1, dedup_id="x")
    assert len(drained(other)) == 1


@pytest.mark.needs(Capability.EXPIRY, Capability.DELAY, Capability.PEEK)
def test_expired_message_is_deleted_and_counted(q: Queue) -> None:
    q.publish("soon over", expires=0.05)
    q.publish("soon over, and late", expires=0.05, delay=0.1)
    until(lambda: q.peek()[0].expires_at < q.stats().at)
    q.publish("for ever")
    assert one(q).body == "for ever"
    until(lambda: not q.reserve() and q.stats().held == 1)
    totals = q.stats().totals
    assert totals is None or totals.expired == 2
    balanced(q)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY)
def test_large_expired_backlog_is_never_delivered(q: Queue) -> None:
    for _ in range(3):
        q.publish_many([Message("over", expires=0.3)] * 1000)
    q.publish("for ever")
    pass_time(0.4)
    assert [each.body for each in q.reserve(batch=5)] == ["for ever"]
    until(lambda: not q.reserve() and q.stats().held == 1)
    balanced(q)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY, Capability.GROUPS)
def test_group_continues_after_large_expired_backlog(q: Queue) -> None:
    for _ in range(3):
        q.publish_many([Message("over", group="g", expires=0.3)] * 1000)
    q.publish("for ever", group="g")
    pass_time(0.4)
    assert [each.body for each in q.reserve(batch=5)] == ["for ever"]
    balanced(q)


@pytest.mark.cases(ci=2)
def test_repeated_reserve_of_settled_messages_does_not_spin(q: Queue) -> None:
    q.publish("x")
    (message,) = q.reserve(op_id="a", wait=DEADLINE_S)
    message.ack()
    begun = time.process_time()
    assert q.reserve(op_id="a", wait=1.5) == []
    assert time.process_time() - begun < 0.3


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY)
def test_in_flight_message_does_not_expire(q: Queue) -> None:
    q.publish("x", expires=2)
    message = one(q)
    assert q.reserve(wait=2.2) == []
    message.ack()
    balanced(q)


@pytest.mark.cases(ci=1)
@pytest.mark.needs(Capability.EXPIRY, Capability.GROUPS)
def test_group_continues_after_first_message_expires(q: Queue) -> None:
    q.publish("x", group="g", expires=0.05, delay=0.5)
    q.publish("y", group="g")
    assert one(q).body == "y"
    balanced(q)


@pytest.mark.needs(Capability.MAX_LENGTH)
def test_full_queue_rejects_the_whole_batch(made: Callable[..., Queue]) -> None:
    q = made(max_length=3)
    q.publish_many(range(2))
    with pytest.raises(QueueFull) as raised:
        q.publish_many(range(2))
    assert raised.value.applied is False
    with pytest.raises(QueueFull):
        q.publish_many([Message(n, priority=n) for n in range(2)])
    assert q.stats().ready == 2
    q.publish("third")
    message = one(q)
    with pytest.raises(QueueFull):
        q.publish("what is taken counts, too")
    message.ack()
    q.publish("fourth")
    balanced(q)


@pytest.mark.cases(ci=3)
@pytest.mark.needs(Capability.MAX_LENGTH, Capability.EXPIRY, Capability.GROUPS)
@pytest.mark.parametrize("options", [{}, {"group": "g"}], ids=["plain", "of a group"])
@pytest.mark.parametrize("coming", [{}, {"priority": 1}], ids=["then plain", "then with priority"])
def test_expired_messages_do_not_count_towards_max_length(
    made: Callable[..., Queue], options: dict[str, Any], coming: dict[str, Any]
) -> None:
    q = made(max_length=300)
    q.publish_many([Message("over", expires=0.3, **options)] * 300)
    pass_time(0.4)
    q.publish_many([Message("new", **coming)] * 300)
    with pytest.raises(QueueFull):
        q.publish("one too many")
    assert [each.body for each in drained(q)] == ["new"] * 300
    balanced(q)


@pytest.mark.needs(Capability.PAUSE)
def test_paused_queue_rejects_publishing_and_delivers_nothing(q: Queue) -> None:
    q.publish_many(range(2))
    message = one(q)
    q.pause(actor="ann", reason="maintenance")
    with pytest.raises(QueuePaused):
        q.publish("x")
    assert q.reserve() == []
    message.ack()
    stats = q.stats()
    assert (stats.publishing_paused, stats.consuming_paused) == (True, True)
    q.pause(publishing=False)
    q.publish("x")
    q.resume()
    assert [each.body for each in drained(q)] == [1, "x"]
    balanced(q)


@pytest.mark.needs(Capability.PEEK, Capability.PRIORITY)
def test_peek_does_not_reserve(q: Queue) -> None:
    q.publish("low", headers={"k": "v"})
    q.publish("high", priority=3)
    q.publish("late", delay=60)
    assert [each.body for each in q.peek()] == ["high", "low"]
    assert [each.body for each in q.peek(1)] == ["high"]
    assert q.peek()[1].headers == {"k": "v"}
    (late,) = q.peek(state="delayed")
    assert late.at is not None
    assert 55 < (late.at - q.stats().at).total_seconds() < 61
    taken = one(q)
    (flying,) = q.peek(state=MessageState.IN_FLIGHT)
    assert (flying.id, flying.attempts) == (taken.id, 1)
    assert q.stats().held == 3
