"""RabbitMQ's alarms and its limit on a message's size."""

from collections.abc import Iterator

import pytest
from django.db import transaction

from coordination import queue
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.queues.outbox import relay
from coordination.runtime import clock, deadlines
from tests.support.databases import ALIASES
from tests.support.queues.consumption import drained
from tests.support.queues.outbox import committed_and_killed, make_due, rows

pytestmark = [pytest.mark.alone, pytest.mark.cases(newest="all")]


@pytest.fixture
def large(node) -> Iterator[str]:
    """A body above the broker's limit."""
    before = node.control("eval", "application:get_env(rabbit, max_message_size, 0).").strip()
    node.control("eval", "application:set_env(rabbit, max_message_size, 10000).")
    yield "x" * 20_000
    node.control("eval", f"application:set_env(rabbit, max_message_size, {before}).")


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_oversized_message_holds_up_no_other(large, q):
    with pytest.raises(InvalidArgument, match="max_message_size"):
        q.publish(large)

    committed_and_killed(lambda: q.publish(large), lambda: q.publish_many(["first", large]))
    committed_and_killed(lambda: q.publish("swept"))
    make_due()
    assert relay.relay_all() == 1
    with transaction.atomic():
        q.publish("committed")

    assert len(rows()) == 3
    assert {each.body for each in drained(q)} - {"first"} == {"swept", "committed"}


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_retries_of_an_oversized_batch_repeat_no_message(large, q, node):
    committed_and_killed(lambda: q.publish_many(["first", large]))
    for _ in range(3):
        make_due()
        assert relay.relay_all() == 0
    with pytest.raises(InvalidArgument, match="max_message_size"):
        q.publish_many(["never", large])
    assert q.stats().ready <= 1

    node.control("eval", "application:set_env(rabbit, max_message_size, 100000).")
    make_due()
    assert relay.relay_all() == 2
    assert [message.body for message in drained(q)] == ["first", large]


def test_calls_obey_the_deadline_of_their_caller_during_an_alarm(node, configured):
    configured(node.url, 600)
    q = queue("test:alarm", using="rabbitmq")
    q.publish("before")
    with pytest.raises(StoreUnavailable):
        deadlines.run(lambda: q.publish("late"), until=clock.monotonic())
    with node.alarm():
        with pytest.raises(OutcomeUnknown):
            deadlines.run(lambda: q.publish("blocked"), until=clock.monotonic() + 1)
        with pytest.raises(StoreUnavailable, match="blocking publishers"):
            q.publish("refused")
    assert {each.body for each in drained(q)} - {"blocked"} == {"before"}
