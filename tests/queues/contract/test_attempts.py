"""Attempts are counted on delivery. A message that fails its last attempt is dead-lettered, never
lost.
"""

from collections import deque
from collections.abc import Callable

import pytest

from coordination import queue
from coordination.queues.api import Queue
from coordination.queues.client.message_iterator import release
from coordination.queues.core import retry_rules
from coordination.queues.core.types import Capability, MessageState, SettleAction, Settlement
from tests.support.queues.consumption import balanced, drained, one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="rabbitmq", valkey="redis")


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_dead_letter_keeps_id_body_headers_and_error(
    made: Callable[..., Queue], using: str
) -> None:
    q = made(max_attempts=1)
    id_ = q.publish({"n": 1}, headers={"h": 1})
    one(q).nack(error=ValueError("no such address"))
    assert (q.stats().held, q.stats().dead) == (0, 1)
    letter = one(queue(f"{q.name}.dlq", using=using))
    assert (letter.id, letter.body, letter.headers) == (id_, {"n": 1}, {"h": 1})
    assert (letter.source, letter.error) == (q.name, "ValueError: no such address")
    letter.ack()
    balanced(q)
    balanced(letter.queue)


def test_rejected_message_is_dead_lettered_at_once(q: Queue) -> None:
    q.publish("x")
    one(q).reject(error="nonsense")
    assert (q.stats().held, q.stats().dead) == (0, 1)
    balanced(q)


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_failed_message_stays_in_dead_letter_queue(made: Callable[..., Queue], using: str) -> None:
    q = made(max_attempts=1)
    q.publish("x")
    one(q).reject()
    letters = queue(f"{q.name}.dlq", using=using)
    for attempt in range(1, 8):
        letter = one(letters)
        assert letter.attempts == attempt
        letter.nack(delay=0)
    one(letters).reject()
    assert letters.stats().held == 1
    balanced(letters)


@pytest.mark.needs(Capability.MAX_LENGTH)
def test_full_dead_letter_queue_accepts_dead_letters(
    made: Callable[..., Queue], name: str, using: str
) -> None:
    letters = queue(f"{name}.dlq", using=using, max_length=1, dead_letter=None)
    letters.publish("it is full")
    q = made()
    q.publish_many(range(3))
    q.reject(q.reserve(batch=3))
    assert letters.stats().held == 4
    balanced(q)
    balanced(letters)


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_expired_lease_redelivers_message_alone_as_suspect(
    made: Callable[..., Queue],
) -> None:
    q = made(visibility=0.05)
    q.publish_many(range(3))
    q.reserve(batch=2)  # never settled
    q.redeclare(visibility=60)
    seen = []
    while len(seen) < 3:
        taken = q.reserve(batch=10, wait=5)
        assert len(taken) == 1 or not any(each.suspect for each in taken)
        q.ack(taken)
        seen += [(each.body, each.attempts, each.suspect) for each in taken]
    assert sorted(seen) == [(0, 2, True), (1, 2, True), (2, 1, False)]
    balanced(q)


def test_released_suspect_stays_suspect(made: Callable[..., Queue]) -> None:
    q = made(visibility=0.1)
    q.publish("x")
    one(q)  # never settled
    q.redeclare(visibility=60)
    release(q, deque([one(q)]))
    assert one(q).suspect


@pytest.mark.cases(ci=1)
def test_postponed_suspect_lets_others_pass_and_keeps_its_attempt(
    made: Callable[..., Queue],
) -> None:
    q = made(visibility=2)
    q.publish("suspect")
    one(q)  # never settled
    receipt = one(q).receipt
    q._settle([receipt], [Settlement(receipt, SettleAction.RELEASE, 3_000)])
    q.publish("other")
    other = one(q)
    other.ack()
    again = one(q)
    assert (other.body, again.body, again.attempts, again.suspect) == ("other", "suspect", 2, True)


@pytest.mark.guarantee(name="delivery")
@pytest.mark.cases(quick="all")
def test_poison_message_is_eventually_dead_lettered(made: Callable[..., Queue], using: str) -> None:
    q = made(visibility=0.03, max_attempts=3)
    id_ = q.publish("poison")
    assert [one(q).attempts for _ in range(3)] == [1, 2, 3]

    def is_dead_lettered() -> bool:
        assert q.reserve() == []
        return (q.stats().held, q.stats().dead) == (0, 1)

    until(is_dead_lettered)
    letter = one(queue(f"{q.name}.dlq", using=using))
    assert (letter.id, letter.source) == (id_, q.name)
    assert "said nothing" in (letter.error or "")
    balanced(q)


@pytest.mark.needs(Capability.PEEK)
def test_nack_without_delay_applies_backoff(q: Queue) -> None:
    q.publish("x")
    message = one(q)
    before = q.stats().at
    message.nack(error="busy")
    (seen,) = q.peek(state=MessageState.DELAYED)
    assert (seen.id, seen.attempts, seen.error) == (message.id, 1, "busy")
    assert seen.at is not None
    assert (seen.at - before).total_seconds() > 0.4
    assert (seen.at - q.stats().at).total_seconds() <= 1.0


@pytest.mark.needs(Capability.EXTEND)
def test_extended_lease_does_not_expire(made: Callable[..., Queue]) -> None:
    q = made(visibility=0.1)
    q.publish("x")
    message = one(q)
    message.extend(30)
    assert q.reserve(wait=0.4) == []
    message.ack()
    balanced(q)


def test_receipt_contains_attempt_number(q: Queue) -> None:
    q.publish("x")
    message = one(q)
    assert retry_rules.attempts_of(message.receipt) == message.attempts == 1
    message.ack()
    assert drained(q) == []
