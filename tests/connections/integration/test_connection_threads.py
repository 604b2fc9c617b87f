"""The threads that serve a whole process survive an error that they do not expect."""

import pytest

from coordination import queue, registry
from coordination.connections.rabbitmq.store import RabbitMQStore
from coordination.connections.redis.store import RedisStore
from coordination.runtime import clock
from coordination.transactions.core.types import Outcome
from coordination.transactions.execution import worker_batch
from coordination.transactions.messaging.outcome_mailbox import Decision, Mailbox
from tests.support.databases import ALIASES
from tests.support.waiting import until

pytestmark = pytest.mark.cases(oldest="all")

GID = "bank-00000000-0000000000000000"


def test_mailbox_still_receives_decisions(fail_once):
    store, decision = registry.redis_store("redis"), Decision(outcome=Outcome.COMMITTED)
    waiter = Mailbox(store, node="bank", poll_ms=60_000)
    fail_once(RedisStore, "blocking")

    with waiter.subscribe(GID) as expectation:
        Mailbox(store, node="shop").deliver([(waiter.address, GID, decision)])

        assert expectation.wait(until=clock.monotonic() + 20, poll=lambda: None) == decision


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_rabbitmq_still_publishes(fail_once, rabbitmq_queues, name):
    source = queue(name, using=rabbitmq_queues)
    source.publish(1)

    assert fail_once(RabbitMQStore, "_poll").wait(30)
    source.publish(2)
    until(lambda: source.stats().ready == 2, "both messages are ready")


def test_batch_is_still_watched(fail_once, monkeypatch):
    monkeypatch.setattr(worker_batch, "HAND_OFF_AFTER_S", 0)
    survived = fail_once(worker_batch.WorkerBatch, "_hand_off")
    watched = []
    monkeypatch.setattr(
        worker_batch.WorkerBatch, "_prepare", lambda *_: watched.append(survived.wait(20))
    )

    worker_batch.WorkerBatch([object()]).run()

    assert watched == [True]
