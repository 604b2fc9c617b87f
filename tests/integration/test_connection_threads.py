"""The threads that serve a whole process survive an error that they do not expect."""

import pytest

from coordination import clock, queue, registry
from coordination.connections.rabbitmq import RabbitMQStore
from coordination.connections.redis import RedisStore
from coordination.transactions import batch
from coordination.transactions.mailbox import Decision, Mailbox
from coordination.transactions.types import Outcome
from tests.databases import ALIASES
from tests.integration.injected_errors import fail_once
from tests.integration.task_queues import name
from tests.queue_stores import rabbitmq_queues
from tests.stack import wait_until

__all__ = ["fail_once", "name", "rabbitmq_queues"]

GID = "bank-00000000-0000000000000000"


def test_mailbox_still_receives_decisions(fail_once):
    store, decision = registry.redis_store("redis"), Decision(outcome=Outcome.COMMITTED)
    waiter = Mailbox(store, node="bank", poll_ms=60_000)
    fail_once(RedisStore, "blocking")

    with waiter.expect(GID) as expectation:
        Mailbox(store, node="shop").deliver([(waiter.address, GID, decision)])

        assert expectation.wait(until=clock.monotonic() + 20, poll=lambda: None) == decision


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_rabbitmq_still_publishes(fail_once, rabbitmq_queues, name):
    source = queue(name, using=rabbitmq_queues)
    source.publish(1)

    assert fail_once(RabbitMQStore, "_listen").wait(30)
    source.publish(2)
    wait_until("both messages are ready", lambda: source.stats().ready == 2)


def test_batch_is_still_watched(fail_once, monkeypatch):
    monkeypatch.setattr(batch, "HOLD_S", 0)
    survived = fail_once(batch.Batch, "_pass_on")
    watched = []
    monkeypatch.setattr(batch.Batch, "_prepare", lambda *_: watched.append(survived.wait(20)))

    batch.Batch([object()]).work()

    assert watched == [True]
