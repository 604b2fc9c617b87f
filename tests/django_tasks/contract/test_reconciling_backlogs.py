"""The reconciler reads a backlog only if a task may have lost its message."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from coordination.django_tasks import TaskDeadLettered, TaskDiscarded, cancel, retry
from coordination.django_tasks.reconciliation import reconciler, search_rules, task_queries
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.tables import TaskRow
from coordination.queues.stores.tables import QueueMessage
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next, summary
from tests.support.queues.consumption import one
from tests.support.table_statistics import rows_read

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

DISCARDED = ["FAILED", 0, TaskDiscarded]


@pytest.fixture(autouse=True)
def _short_backlogs_count_as_long(monkeypatch):
    monkeypatch.setattr(search_rules, "FEW_TASKS", 2)
    monkeypatch.setattr(search_rules, "ROUTINE_TASKS_PER_S", 0)
    monkeypatch.setattr(task_queries, "PAGE_ROWS", 3)


def schedule(name, count=8):
    task = task_bodies.add.using(queue_name=name, run_after=timezone.now() + timedelta(days=1))
    return [task.enqueue() for _ in range(count)]


def started(backend):
    sweeper = TaskReconciler(backend)
    sweeper.step()
    return sweeper


@pytest.mark.parametrize("store", ["postgresql", "redis"])
def test_cancel_retry_and_dead_letters_do_not_make_it_read_the_backlog(
    request, backend, store, name
):
    def step():
        with connection.cursor() as cursor:  # as for a large table
            cursor.execute("SET LOCAL enable_seqscan = off")
        sweeper.step()

    tasks = backend(request.getfixturevalue(f"{store}_queues"))
    q = tasks.queue(name)
    q.redeclare(max_attempts=1)
    *_, last = schedule(name, 100)
    failing = task_bodies.third_time.using(queue_name=name).enqueue("export")
    rejected = task_bodies.add.using(queue_name=name).enqueue()
    with connection.cursor() as cursor:
        cursor.execute("VACUUM (FULL, ANALYZE) concord_task")
    sweeper = started(tasks)

    for change in (
        lambda: cancel(last.id),
        lambda: attempt_next(tasks, name),
        lambda: one(q).reject(),
        lambda: retry(failing.id),
        lambda: None,
    ):
        change()
        assert rows_read("concord_task", step) < 50
    assert summary(rejected) == ["FAILED", 0, TaskDeadLettered]


@pytest.mark.cases(ci=1)
def test_purges_are_not_hidden_by_a_cancel_or_by_each_other(anywhere, name):
    first, *others = schedule(name)
    TaskRow.objects.using(anywhere.database).update(enqueued_at=timezone.now())
    sweeper = started(anywhere)
    cancel(first.id)

    for purged in others:
        assert summary(purged) == ["READY", 0]
        anywhere.queue(name).purge(only=purged.id)
        sweeper.step()
        assert summary(purged) == DISCARDED


def test_purge_before_the_start_or_in_a_new_queue_is_noticed(anywhere, name):
    *_, earlier = schedule(name)
    anywhere.queue(name).purge(only=earlier.id)
    sweeper = started(anywhere)
    (later,) = schedule(f"{name}-2", 1)
    anywhere.queue(f"{name}-2").purge()
    sweeper.step()

    assert summary(earlier) == summary(later) == DISCARDED


def test_message_that_was_deleted_with_sql_is_noticed(database, name):
    *_, lost = schedule(name)
    sweeper = started(database)
    QueueMessage.objects.filter(message=lost.id).delete()
    sweeper.step()

    assert summary(lost) == DISCARDED


def test_routine_search_finds_a_loss_that_totals_and_counts_hide(database, name, monkeypatch):
    monkeypatch.setattr(reconciler, "RESCAN_S", 0)
    *_, lost = schedule(name)
    sweeper = started(database)
    QueueMessage.objects.filter(message=lost.id).update(message="other")
    sweeper.step()

    assert summary(lost) == DISCARDED
