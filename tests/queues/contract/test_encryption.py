"""Bodies, headers and errors are encrypted in every store, and open only where they belong."""

import asyncio
import logging
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import pytest

from coordination import DecryptionFailed, InvalidArgument, queue
from coordination.queues.core.types import Capability
from coordination.security import encryption
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, balanced, one
from tests.support.queues.encryption import MARKER, insert_by_hand, stored_message, use_keys
from tests.support.waiting import until


@pytest.fixture
def with_keys(settings, using, name):
    """Return a function that switches the keys and returns a new handle on the test's queue."""

    def switch(*key_ids, **options):
        use_keys(settings, *key_ids)
        return queue(name, using=using, **options)

    return switch


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("key_ids", [(), ("a",)], ids=["off", "on"])
def test_store_holds_clear_values_only_without_keys(with_keys, key_ids):
    q = with_keys(*key_ids)
    body = {"text": f"{MARKER} é\n", "id": uuid4(), "sum": Decimal("1.50")}
    headers = {"note": MARKER, "at": datetime.now(UTC)}
    q.publish(body, headers=headers)
    one(q).nack(delay=0, error=ValueError(MARKER))

    assert repr(stored_message(q)).count(MARKER) == (0 if key_ids else 3)
    message = one(q)
    assert (message.body, message.headers) == (body, headers)
    assert message.error == f"ValueError: {MARKER}"
    message.ack()


def test_op_id_is_recognised_across_key_changes(with_keys):
    ids = {with_keys(*keys).publish("x", op_id="1") for keys in [(), ("a",), ("b", "a")]}
    q = with_keys("b", "a")

    with pytest.raises(InvalidArgument):
        q.publish("y", op_id="1")
    message = one(q)
    message.ack()
    assert ({message.id}, message.body, q.reserve()) == (ids, "x", [])


@pytest.mark.parametrize("key_ids", [(), ("a",)], ids=["off", "on"])
def test_body_cannot_imitate_an_encrypted_one(with_keys, key_ids):
    q = with_keys(*key_ids)
    body = {encryption.JSON_MARKER: "1:a:AAAA"}
    q.publish(body)

    with pytest.raises(InvalidArgument):
        q.publish({"concord.format": 9007199254740995, "data": "1:a:AAAA", "queues": [q.name]})
    message = one(q)
    message.ack()
    assert message.body == body


@pytest.mark.parametrize("suffix", [".dlq", ":failed"])
def test_dead_letter_opens_and_can_be_redriven(with_keys, using, name, suffix):
    q = with_keys("a", dead_letter=name + suffix)
    q.publish(MARKER)
    one(q).reject(error="nonsense")

    dead = one(queue(name + suffix, using=using))
    assert (dead.body, dead.error) == (MARKER, "nonsense")
    dead.nack(delay=0)
    until(lambda: q.redrive() == 1)
    message = one(q)
    message.ack()
    assert message.body == MARKER


@pytest.mark.needs(Capability.MOVE)
def test_message_opens_after_a_chain_of_moves(with_keys, using, name):
    q = with_keys("a")
    second, third = (queue(f"{name}:{number}", using=using) for number in (2, 3))
    id_ = q.publish(MARKER, headers={"h": 1})

    assert q.move(second.name) == second.move(third.name, only=id_) == 1
    one(third).reject()
    (dead,) = queue(f"{third.name}.dlq", using=using).peek()
    assert (dead.body, dead.headers) == (MARKER, {"h": 1})


@pytest.mark.parametrize("change", ["queue", "binding", "permit", "id", "truncated"])
def test_copied_or_damaged_message_is_kept_and_not_delivered(with_keys, using, name, change):
    q = with_keys("a", max_attempts=1)
    id_, other = q.publish(MARKER), queue(f"{name}:other", using=using, max_attempts=1)
    body = stored_message(q).body
    one(q).ack()
    target, id_, body = {
        "queue": (other, id_, body),
        "binding": (other, id_, body.replace(name, other.name)),
        "permit": (other, id_, body),
        "id": (q, "another", body),
        "truncated": (q, "another", body[:60]),
    }[change]
    insert_by_hand(target, id_, body)
    if change == "permit":
        q.store.save_permit(other.name, name, encryption.encrypt_text("a", "", "elsewhere"))

    if Capability.PEEK in q.store.capabilities:
        assert target.peek()[0].body.startswith("[encrypted] Message")
    with pytest.raises(DecryptionFailed):
        target.reserve(wait=DEADLINE_S)
    until(lambda: target.stats().dead == 1)


def test_missing_key_blocks_no_other_message_and_loses_none(with_keys):
    with_keys("a", max_attempts=2).publish("needs a")
    with_keys().publish("clear")
    q, bodies = with_keys("b"), []
    q.publish("needs b")

    with running(q, lambda message: bodies.append(message.body)):
        until(lambda: len(bodies) == 2 and q.stats().dead == 1)

    assert sorted(bodies) == ["clear", "needs b"]
    q = with_keys("b", "a")
    assert q.redrive() == 1
    message = one(q)
    message.ack()
    assert message.body == "needs a"
    balanced(q)


def test_consume_skips_and_areserve_reports_an_unreadable_message(with_keys):
    with_keys("a", max_attempts=1).publish_many([1, 2])
    q = with_keys("b")
    q.publish(3)

    with pytest.raises(DecryptionFailed):
        asyncio.run(q.areserve(wait=DEADLINE_S))
    message = next(q.consume(wait=DEADLINE_S))
    message.ack()
    assert message.body == 3


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("key_ids", [(), ("a",)], ids=["off", "on"])
def test_log_quotes_the_handlers_error_only_without_keys(with_keys, caplog, key_ids):
    q = with_keys(*key_ids, max_attempts=1)
    q.publish(MARKER)

    with caplog.at_level(logging.DEBUG), running(q, lambda message: int(message.body)):
        until(lambda: q.stats().dead == 1)

    assert "ValueError" in caplog.text
    assert (MARKER in caplog.text) == (not key_ids)
