"""Actors, reasons and collections of any type get InvalidArgument or are stored as text."""

from uuid import uuid4

import pytest

from coordination import counter, lock, queue
from coordination.base.observer.operations import acknowledge
from coordination.base.observer.tables import Event
from coordination.caches import operations as cache_operations
from coordination.exceptions import InvalidArgument
from coordination.membership.api import Membership

pytestmark = pytest.mark.django_db(transaction=True)

REASON = "a reason that is long enough"
CALLS = {
    "request_revoke": lambda value: lock.request_revoke("any", actor=[value]),
    "adjust": lambda value: counter("any").adjust(1, actor=[value], reason=REASON),
    "add_many": lambda value: counter("any").add_many(value),
    "publish_many": lambda value: queue("any").publish_many(value),
    "ack": lambda value: queue("any").ack(value),
    "peek": lambda value: queue("any").peek(state=[value]),
    "join": lambda value: Membership("any").join("member", data=value),
}


@pytest.mark.parametrize("call", CALLS)
def test_an_argument_of_the_wrong_type_is_named(call):
    with pytest.raises(InvalidArgument, match="1234"):
        CALLS[call](1234)


def test_unstorable_character_does_not_block_a_postgresql_adjustment():
    stock = counter(uuid4().hex, using="database")

    assert stock.adjust(3, actor="a\x00b", reason=f"{REASON}\ud800") == 3

    (change,) = stock.history(1)
    assert (change.actor, change.reason) == ("a\N{REPLACEMENT CHARACTER}b", f"{REASON}?")


def test_unstorable_character_does_not_block_a_recorded_operation():
    odd = {"actor": "a\x00b", "reason": f"{REASON}\x00\ud800"}

    assert acknowledge([1], **odd) == 0
    cache_operations.invalidate("default", "any", **odd)

    assert {each.actor for each in Event.objects.all()} == {"a\N{REPLACEMENT CHARACTER}b"}
