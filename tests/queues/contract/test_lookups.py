"""A store finds messages by id, and its newest messages, in every state."""

import pytest

from coordination import Message
from coordination.queues.core.types import Capability
from tests.support.queues.consumption import one

pytestmark = pytest.mark.needs(Capability.PEEK)


def test_locate_agrees_with_a_scan(q):
    ids = q.publish_many([Message(1, delay=60), Message(2, group="g"), Message(3, group="g")])
    reserved = one(q)
    wanted, other = q.publish_many(["wanted", "other"])

    found = sorted(q.store.locate(q.declared, [*ids, wanted, "unknown"]))

    assert found == sorted(message for message in q.store.scan(q.declared) if message.id != other)
    assert [message.id for message in found if message.in_flight] == [reserved.id]


def test_newest_messages_are_in_order_of_arrival_whatever_their_priority(q):
    kinds = [{"priority": 8}, {"priority": 1}, {"delay": 60}, {"group": "g"}]
    ids = q.publish_many([Message("x", **options) for options in kinds * 2])
    q.publish("reserved", priority=9)
    one(q)

    assert [message.id for message in q.store.newest(q.declared, limit=6)] == ids[:1:-1]
