"""On PostgreSQL, a new task's row shows a retry of `enqueue()` that the first try has succeeded."""

import pytest
from django.db import transaction

from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import OutcomeUnknown, QueuePaused
from tests.support.connections.pool_statements import interrupt_once
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import run_all_tasks, summary
from tests.support.queues.consumption import balanced
from tests.support.threads import at_once
from tests.support.transactions.ledger import execute

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

ENQUEUE = "concord_task_enqueue"


@pytest.fixture
def q(database, name):
    queue = database.queue(name)
    queue.stats()  # declares it
    return queue


@pytest.fixture
def add(q, name):
    return task_bodies.add.using(queue_name=name)


def lose_reply_after(monkeypatch, function, meanwhile):
    def lose_reply():
        meanwhile()
        raise OutcomeUnknown("the reply was lost")

    interrupt_once(monkeypatch, function, after=lose_reply)


def test_retry_does_not_repeat_a_task_that_has_finished_meanwhile(database, q, add, monkeypatch):
    lose_reply_after(monkeypatch, ENQUEUE, lambda: run_all_tasks(database, q))
    result = add.enqueue(1)

    assert summary(result) == ["SUCCESSFUL", 1]
    assert q.stats().totals.published == 1


def test_retry_succeeds_although_the_queue_was_paused_meanwhile(q, add, monkeypatch):
    lose_reply_after(monkeypatch, ENQUEUE, q.pause)
    result = add.enqueue(1)

    assert q.stats().publishing_paused
    assert summary(result) == ["READY", 0]
    assert q.stats().ready == 1


def test_retry_is_recognized_although_a_short_history_has_pruned_the_row(
    q, add, monkeypatch, settings
):
    settings.COORDINATION = settings.COORDINATION | {"HISTORY": 1}
    lose_reply_after(monkeypatch, "concord_task_", TaskRow.objects.all().delete)
    add.enqueue(1)

    assert q.stats().ready == 1


def test_concurrent_copies_of_the_statement_publish_once(q, add, monkeypatch):
    run = PostgreSQLPool.rows
    replies = []

    def repeated(self, sql, *args, **options):
        if ENQUEUE not in sql:
            return run(self, sql, *args, **options)
        at_once(*[lambda: replies.append(run(self, sql, *args, **options))] * 8)
        return replies[0]

    monkeypatch.setattr(PostgreSQLPool, "rows", repeated)
    add.enqueue(1)

    assert replies == [[("ok",)]] * 8
    assert (q.stats().ready, TaskRow.objects.count()) == (1, 1)
    balanced(q)


def test_rejected_task_leaves_no_row(q, add):
    q.pause()
    with pytest.raises(QueuePaused):
        add.enqueue(1)
    with transaction.atomic(), pytest.raises(QueuePaused):
        add.enqueue(2)

    assert not TaskRow.objects.exists()


def test_first_task_declares_a_queue_that_the_store_has_lost(q, add):
    execute("default", "DELETE FROM concord_queue")
    result = add.enqueue(1)

    assert summary(result) == ["READY", 0]
    assert q.stats().ready == 1
