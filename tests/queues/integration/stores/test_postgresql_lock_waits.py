"""Publishing to PostgreSQL while another transaction stays open: max_length and dedup ids."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections, transaction
from pytest_django import Settings

from coordination import Message, queue
from coordination.exceptions import QueueFull, StoreUnavailable
from coordination.models import OutboxMessage
from coordination.queues.api import Queue
from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained
from tests.support.queues.postgresql_store import configured
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

DEADLINE_S = 1.0


@pytest.fixture(autouse=True)
def _store(settings: Settings) -> None:
    configured(settings, using="default", deadline_s=DEADLINE_S)


def refused(q: Queue, message: Message) -> StoreUnavailable:
    """Publish from another thread and return the error that it gets."""

    def work() -> StoreUnavailable:
        with pytest.raises(StoreUnavailable) as raised:
            q.publish_many([message])
        connections.close_all()
        return raised.value

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work).result(20)


def test_publisher_blocked_by_uncommitted_dedup_id_fails_and_publishes_nothing() -> None:
    q = queue("a")
    q.publish("warm")
    drained(q)
    with transaction.atomic():
        q.publish("first", dedup_id="d")
        assert refused(q, Message("late", dedup_id="d")).applied is False
    assert [each.body for each in drained(q)] == ["first"]
    q.publish("others go on")
    assert [each.body for each in drained(q)] == ["others go on"]
    balanced(q)


def test_concurrent_transactions_with_one_op_id_both_commit(settings: Settings) -> None:
    configured(settings, using="default")
    q = queue("a")

    def repeat() -> str:
        try:
            with transaction.atomic():
                return q.publish("x", op_id="once")
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as pool, transaction.atomic():
        first = q.publish("x", op_id="once")
        second = pool.submit(repeat)
        blocked = "SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY (pg_blocking_pids(pid))"
        until(lambda: execute("default", blocked))

    assert second.result() == first
    assert [message.id for message in drained(q)] == [first]


def test_publish_restores_callers_lock_timeout() -> None:
    q = queue("a", max_length=5)
    with transaction.atomic():
        execute("default", "SET LOCAL lock_timeout = '77s'")
        q.publish("x")
        assert execute("default", "SHOW lock_timeout") == [("77s",)]


@pytest.mark.parametrize("isolation", ["REPEATABLE READ", "SERIALIZABLE"])
def test_transaction_with_an_old_snapshot_publishes_through_the_outbox(isolation: str) -> None:
    q, free = queue("a", max_length=3), queue("b")
    for each in (q, free):
        each.publish("warm")
        drained(each)

    def others() -> None:
        q.publish_many(range(3))
        connections.close_all()

    with transaction.atomic():
        execute("default", f"SET TRANSACTION ISOLATION LEVEL {isolation}")
        execute("default", "SELECT 1 FROM concord_queue LIMIT 1")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(others).result(20)
        q.publish_many(range(3, 6))
        free.publish("has no bound")
        queue("c").publish("made after it began")
    assert q.stats().held == 3
    assert OutboxMessage.objects.filter(queue="a").count() == 3
    assert [each.body for each in drained(free)] == ["has no bound"]
    assert [each.body for each in drained(queue("c"))] == ["made after it began"]
    with pytest.raises(QueueFull):
        q.publish("more")
    balanced(q)


def test_group_and_source_lookups_use_partial_indexes() -> None:
    plans = {
        "concord_queue_group": "m.grp = 'g' AND m.grp > '' AND m.stage IN (0, 1, 4)",
        "concord_queue_source": "m.source = 'a' AND m.source > '' AND m.seq <= 9",
    }
    with transaction.atomic():
        execute("default", "SET LOCAL enable_seqscan = off")
        for index, where in plans.items():
            plan = execute(
                "default",
                "EXPLAIN SELECT m.seq FROM concord_queue_message m "
                f"WHERE m.queue_id + 0 = 1 AND {where}",
            )
            assert index in "\n".join(line for (line,) in plan)
