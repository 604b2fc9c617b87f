"""Messages that other programs publish to Concord's RabbitMQ queues."""

from datetime import UTC, datetime, timedelta
from typing import Any

import amqp
import pytest
from django.contrib.auth.models import Group

from coordination import queue
from coordination.queues.api import Queue
from tests.support.connections.rabbitmq_node import Node
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all")


def put(node: Node, q: Queue, body: str | bytes, **properties: Any) -> None:
    """Publish directly to the broker, as another program would."""
    with node.client() as channel:
        channel.basic_publish(
            amqp.Message(body, **properties), routing_key=f"concord.queue.{q.name}"
        )


@pytest.mark.parametrize("body", ["no JSON", "", b"\xff\x00"])
def test_non_json_body_is_delivered_unchanged(q: Queue, node: Node, body: str | bytes) -> None:
    assert q.stats().held == 0
    put(node, q, body)
    put(node, q, '{"a": 1}', message_id="an id of\ntwo lines")
    first, second = one(q), one(q)
    assert (first.body, second.body) == (body, {"a": 1})
    assert abs(datetime.now(UTC) - first.published_at) < timedelta(hours=1)
    first.nack(delay=0.064)
    second.ack()
    again = one(q)
    assert (again.id, again.body, again.attempts) == (first.id, body, 2)
    again.ack()
    assert q.stats().held == 0


def test_missing_message_id_is_logged_once_per_queue(
    q: Queue, node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    q.publish("with one")
    one(q).ack()
    assert "message_id" not in caplog.text
    for number in range(2):
        put(node, q, str(number))
        one(q).ack()
    (told,) = (each for each in caplog.messages if "message_id" in each)
    assert q.name in told


def test_unreadable_properties_do_not_affect_other_messages(q: Queue, node: Node) -> None:
    q.publish("before")
    in_hand = one(q)
    put(node, q, "1", message_id=b"\xff")
    odd = one(q)
    assert odd.body == 1
    q.ack([odd, in_hand])
    assert q.reserve(wait=0.2) == []


def test_header_with_a_short_integer_does_not_block_the_queue(q: Queue, node: Node) -> None:
    assert q.stats().held == 0
    message = amqp.Message("1")
    # py-amqp never writes this type: the headers {"a": 1, "b": 2}, as a Java client sends them.
    message._serialize_properties = lambda: b"\x20\0\0\0\0\x0a\x01as\0\x01\x01bs\0\x02"
    with node.client() as channel:
        channel.basic_publish(message, routing_key=f"concord.queue.{q.name}")
    odd = one(q)
    assert odd.body == 1
    odd.ack()


def test_deeply_nested_headers_do_not_block_the_queue(q, node):
    q.publish("before")
    in_hand = one(q)
    headers = {"leaf": 1}
    for _ in range(40):
        headers = {"nested": headers}
    put(node, q, "1", message_id="deep", application_headers=headers)
    deep = one(q)
    assert (deep.body, deep.attempts) == (1, 1)
    q.ack([deep, in_hand])  # A receipt would not outlive its connection.
    assert q.reserve(wait=0.2) == []


def test_poison_message_without_id_is_eventually_dead_lettered(q: Queue, node: Node) -> None:
    brief = queue(f"{q.name}:brief", using="rabbitmq", visibility=0.1, max_attempts=2)
    assert brief.stats().held == 0
    put(node, brief, "poison")
    until(lambda: not brief.reserve(wait=0.3) and brief.stats().dead == 1)


def put_all(node, q, *bodies):
    """Publish messages that share one id."""
    q.stats()
    for body in bodies:
        put(node, q, body, message_id="order-7")


def test_different_messages_with_one_id_are_all_delivered(q, node):
    put_all(node, q, "paid", "packed")
    leased = [one(q), one(q)]
    q.ack(leased)
    put_all(node, q, b"\xffshipped")
    last = one(q)
    last.ack()

    assert [each.body for each in (*leased, last)] == ["paid", "packed", b"\xffshipped"]
    assert {(each.id, each.attempts) for each in (*leased, last)} == {("order-7", 1)}
    assert q.stats().extra["duplicates"] == 0


def test_true_duplicates_are_dropped_counted_and_logged_once(q, node, caplog):
    put_all(node, q, "paid", "paid", "shipped")
    paid, shipped = one(q), one(q)
    q.ack([paid, shipped])
    put_all(node, q, "paid", "shipped", "returned")

    assert (paid.body, shipped.body, one(q).body) == ("paid", "shipped", "returned")
    assert q.stats().extra["duplicates"] == 3
    (warning,) = (each for each in caplog.messages if "dropped a duplicate" in each)
    assert q.name in warning
    assert "order-7" in warning


def test_messages_with_one_id_stay_apart_through_retry_dead_letters_and_redrive(q, node):
    put_all(node, q, "paid", "shipped")
    q.nack([one(q), one(q)], delay=0.064)
    retried = [one(q), one(q)]
    assert {(each.body, each.attempts) for each in retried} == {("paid", 2), ("shipped", 2)}
    q.reject(retried)
    until(lambda: q.stats().dead == 2)

    assert q.redrive() == 2

    redriven = [one(q), one(q)]
    q.ack(redriven)
    assert {(each.body, each.attempts) for each in redriven} == {("paid", 1), ("shipped", 1)}
    put_all(node, q, "paid", "returned")
    assert one(q).body == "returned"


def test_purge_does_not_affect_a_later_message_with_the_same_id(q, node):
    put_all(node, q, "paid")
    until(lambda: q.stats().ready == 1)
    assert q.purge() == 1
    put_all(node, q, "shipped")
    assert one(q).body == "shipped"


@pytest.mark.django_db(transaction=True)
def test_atomic_consumer_commits_each_of_the_messages_with_one_id(q, node):
    put_all(node, q, "paid", "shipped", "paid")
    for id_ in "order-8", "order-8~retry-1":
        put(node, q, id_, message_id=id_)

    with running(q, lambda message: Group.objects.create(name=message.body), atomic=True):
        until(lambda: Group.objects.count() == 4 and q.stats().extra["duplicates"] == 1)

    assert q.stats().dead == 0
