"""Purge and redrive on RabbitMQ, whose broker does not know which messages are leased."""

import pytest

from coordination import queue
from coordination.queues.api import Queue
from tests.support.connections.rabbitmq_node import Node
from tests.support.queues.consumption import drained, one
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all")


def test_purge_and_redrive_skip_leased_messages_after_connection_loss(q: Queue, node: Node) -> None:
    letters = queue(f"{q.name}.dlq", using="rabbitmq")
    q.publish_many(["in hand", "dead", "dead, too", "ready"])
    in_hand = one(q)
    q.reject([one(q), one(q)])
    until(lambda: letters.stats().ready == 2)
    letter = one(letters)
    node.control("close_all_connections", "a test")
    until(lambda: (q.stats().ready, letters.stats().ready) == (2, 2))
    assert (q.purge(), q.redrive()) == (1, 1)
    q.ack(in_hand)
    letters.ack(letter)
    assert ([each.body for each in drained(q)], drained(letters)) == (["dead, too"], [])
    until(lambda: (q.stats().held, letters.stats().held) == (0, 0))
