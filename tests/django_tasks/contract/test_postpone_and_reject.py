"""A task says "later" with Postpone, and "never" with Reject."""

import pytest
from django.contrib.auth.models import Group

from coordination import Reject
from coordination.django_tasks import TaskCancelled, cancel, results, retry
from coordination.django_tasks.core.free_runs import FREE_RUNS_MAX
from coordination.django_tasks.tables import TaskRow
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.logged_errors import logged_errors
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]


@pytest.fixture
def scripted(name, tmp_path):
    def enqueue(*steps, label="task", task=task_bodies.scripted):
        return task.using(queue_name=name).enqueue(str(tmp_path / label), steps)

    return enqueue


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
@pytest.mark.parametrize("atomic", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_worker_postpones_and_rejects(every_store, name, worker, scripted, pool, atomic):
    q = every_store.queue(name)
    q.redeclare(max_attempts=2)
    tasks = [task_bodies.scripted, task_bodies.ascripted]
    later = [scripted(0.01, 0.01, "return", label=f"task {t.name}", task=t) for t in tasks]
    never = [scripted("reject", label=f"task never {t.name}", task=t) for t in tasks]
    worker(every_store, pool=pool, atomic=atomic)

    assert [summary(finished(result)) for result in later] == [["SUCCESSFUL", 1]] * 2
    assert [result.return_value for result in later] == [1, 1]
    assert [summary(finished(result)) for result in never] == [["FAILED", 1, Reject]] * 2
    until(lambda: q.stats().dead == 2)
    assert Group.objects.filter(name__startswith="task ").count() == (2 if atomic else 8)


def test_postponed_task_has_not_started_and_can_be_cancelled(every_store, name, scripted, caplog):
    every_store.queue(name).redeclare(max_attempts=1)
    result = scripted(600)
    attempt_next(every_store, name)

    assert summary(result) == ["READY", 0]
    assert result.started_at is None
    assert results.is_unstarted(result.id, using=every_store.database)
    assert logged_errors(caplog) == []
    assert cancel(result.id)
    assert summary(result) == ["FAILED", 0, TaskCancelled]


def test_postponement_keeps_the_earlier_attempts(anywhere, name, scripted):
    anywhere.queue(name).redeclare(max_attempts=2, backoff=0.01)
    result = scripted("fail", 0.01, "return")
    for expected in (["READY", 1], ["READY", 1], ["SUCCESSFUL", 2]):
        attempt_next(anywhere, name)
        assert summary(result) == [*expected, ValueError]


def test_only_the_latest_free_runs_are_stored(anywhere, name, scripted):
    result = scripted(-1, -1)
    rows = TaskRow.objects.using(anywhere.database).filter(pk=result.id)
    earlier = [{"number": number} for number in range(1, FREE_RUNS_MAX)]
    rows.update(call=rows.get().call | {"free_runs": earlier})
    attempt_next(anywhere, name)
    attempt_next(anywhere, name)

    runs = rows.get().free_runs
    assert [run["number"] for run in runs] == list(range(2, FREE_RUNS_MAX + 2))
    assert (runs[-1]["exception"], runs[-1]["attempts"]) == ("Postpone", 0)


def test_rejection_is_final_without_a_dead_letter_queue(database, name, scripted, caplog):
    database.queue(name).redeclare(dead_letter=None)
    result = scripted("reject")
    attempt_next(database, name)

    assert summary(result) == ["FAILED", 1, Reject]
    assert logged_errors(caplog) == ["Reject"]
    assert database.queue(name).stats().held == 0
    assert retry(result.id)


@pytest.mark.cases(ci=2)
def test_unknown_task_waits_for_a_newer_worker(every_store, name, monkeypatch):
    every_store.queue(name).redeclare(max_attempts=1)
    result = task_bodies.add.using(queue_name=name).enqueue(1)
    with monkeypatch.context() as old_code:
        old_code.delattr(task_bodies, "add")
        attempt_next(every_store, name)
    assert summary(result) == ["READY", 0]

    attempt_next(every_store, name)
    assert summary(result) == ["SUCCESSFUL", 1]
