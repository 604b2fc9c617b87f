"""The short function for one message, and the wakeup that follows the caller's commit."""

import pytest
from django.db import transaction

from coordination import queue
from coordination.connections import bounded_pool
from coordination.connections.postgresql.process_pool import drop_all, pool_of
from coordination.exceptions import OutcomeUnknown
from coordination.queues.stores.postgresql import store as postgresql_store
from coordination.testing.child_processes import die, start
from tests.support.connections.pool_statements import interrupt_once
from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained
from tests.support.queues.postgresql_store import events, warm
from tests.support.queues.postgresql_waiters import add_waiters, waiters
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]


def with_waiters(name, count):
    q = warm(name)
    add_waiters(q, count)
    return q


def test_one_statement_wakes_a_consumer_for_each_message_of_every_queue(statements):
    queues = [with_waiters("a", 6), with_waiters("b", 6)]
    with transaction.atomic():
        for q in queues * 5:
            with transaction.atomic():
                q.publish("x")
            transaction.on_commit(lambda: None)
        statements.clear()
        assert waiters() == 12
    assert len(statements) == 1
    until(lambda: waiters() == 2)


@pytest.mark.parametrize("rollbacks", [(True, False), (False, True)])
def test_savepoint_rollback_keeps_the_wakeup_of_other_messages(rollbacks):
    q = with_waiters("a", 1)
    with transaction.atomic():
        for rolls_back in rollbacks:
            with transaction.atomic():
                q.publish("x")
                transaction.set_rollback(rolls_back)
    until(lambda: waiters() == 0)


def test_publish_in_a_commit_hook_has_its_own_wakeup():
    q = with_waiters("a", 2)
    with transaction.atomic():
        q.publish("x")
        transaction.on_commit(transaction.atomic(lambda: q.publish("y")))
    until(lambda: waiters() == 0)


def test_call_after_a_wakeup_waits_for_its_connection(monkeypatch):
    monkeypatch.setattr(bounded_pool, "STUCK_S", 60)
    monkeypatch.setattr(bounded_pool, "WAIT_SHARE", 1)
    monkeypatch.setattr(postgresql_store, "WAKE", f"{postgresql_store.WAKE}, pg_sleep(0.1)")
    drop_all()
    q = warm("a")
    for _ in range(2):
        with transaction.atomic():
            q.publish("x")
        q.stats()
    assert pool_of("default").size == 1


def test_publisher_that_is_killed_after_its_block_still_wakes_the_consumer():
    q = with_waiters("a", 1)

    def publish():
        with transaction.atomic():
            queue("b").publish("opens the connection and prepares the wakeup")
        with transaction.atomic():
            q.publish("x")
        die()

    start(publish).wait_until_killed()
    until(lambda: waiters() == 0)


def test_message_survives_a_kill_between_the_commit_and_the_wakeup():
    q = warm("a")

    @transaction.atomic
    def publish():
        transaction.on_commit(die)
        q.publish("x")

    start(publish).wait_until_killed()
    assert [message.body for message in drained(q)] == ["x"]
    balanced(q)


def test_single_message_with_a_lost_reply_is_published_once(proxy):
    q = queue("a")
    proxy.lose_the_next_reply()
    id_ = q.publish("x")
    assert proxy.lost.is_set()
    assert [message.id for message in drained(q)] == [id_]
    balanced(q)


@pytest.mark.parametrize("priority", [0, 4])
def test_short_function_records_the_same_event_as_the_general_one(statements, priority):
    q = warm("a")
    statements.clear()
    short_id = q.publish("x", priority=priority)
    q.publish("x", priority=priority, op_id="general")

    assert sum("concord_queue_append" in sql for sql in statements) == 1
    short, (kind, general) = events("a")[-2:]
    assert short == (kind, general | {"op": short_id, "ids": [short_id]})


def test_short_and_general_functions_count_each_message_once_in_one_transaction():
    q = warm("a")
    with transaction.atomic():
        q.publish("short")
        q.publish_many(["general"] * 2)
        with transaction.atomic():
            q.publish("rolled back")
            transaction.set_rollback(True)
        q.publish("general", delay=60)
        q.publish("short", priority=9)

    stats = q.stats()
    assert (stats.ready, stats.delayed) == (4, 1)
    assert q.store.find_damaged() == []
    balanced(q)


def test_retry_of_a_single_message_succeeds_although_the_queue_was_paused_meanwhile(monkeypatch):
    q = warm("a")

    def pause_and_lose_reply():
        q.pause()
        raise OutcomeUnknown("the reply was lost")

    interrupt_once(monkeypatch, "concord_queue_append", after=pause_and_lose_reply)
    q.publish("x")

    assert (q.stats().publishing_paused, q.stats().ready) == (True, 1)
