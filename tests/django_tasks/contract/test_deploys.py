"""A worker that shuts down interrupts its long tasks, so that a deploy is no crash."""

import signal

import pytest
from django.contrib.auth.models import Group

from coordination.django_tasks import TaskInterrupted
from coordination.django_tasks.tables import TaskRow
from tests.support.databases import ALIASES
from tests.support.django_tasks.cut_off_tasks import aexporting, exporting, lines, release
from tests.support.django_tasks.task_queues import finished, summary
from tests.support.queues.consumption import one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

POOLS = ["threads", "processes"]


@pytest.fixture
def log(tmp_path):
    return str(tmp_path / "task.log")


@pytest.fixture
def deploy(worker, log):
    """Start a worker, and shut it down as soon as it runs the task."""

    def run(backend, **options):
        starts = lines(log).count("locked")
        agent = worker(backend, interrupt_after_s=0.1, **options)
        until(lambda: lines(log).count("locked") > starts)
        agent.send(signal.SIGTERM)
        assert agent.wait() == 0

    return run


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
@pytest.mark.parametrize("task", [exporting, aexporting], ids=["sync", "async"])
def test_task_outlasts_more_deploys_than_it_has_attempts(
    database, name, worker, deploy, log, pool, task
):
    database.queue(name).redeclare(max_attempts=2)
    result = task.using(queue_name=name).enqueue(log)
    for _ in range(3):
        deploy(database, pool=pool)
        assert summary(result) == ["READY", 0]
    runs = TaskRow.objects.get(pk=result.id).free_runs
    assert [run["exception"] for run in runs] == ["TaskInterrupted"] * 3
    release(log)
    worker(database, pool=pool)
    assert summary(finished(result)) == ["SUCCESSFUL", 1]


@pytest.mark.cases(ci=1)
def test_message_is_ready_at_once_and_is_no_suspect(every_store, name, deploy, log):
    exporting.using(queue_name=name).enqueue(log)
    deploy(every_store)
    assert lines(log) == ["start", "locked", "TaskInterrupted"]
    assert every_store.queue(name).stats().ready == 1
    delivery = one(every_store.queue(name))
    assert (delivery.attempts, delivery.suspect) == (1, False)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("atomic", [None, "default"])
def test_task_with_one_attempt_does_not_start_again(database, name, deploy, log, pool, atomic):
    database.queue(name).redeclare(max_attempts=1)
    result = exporting.using(queue_name=name).enqueue(log)
    deploy(database, pool=pool, atomic=atomic)
    assert summary(result) == ["FAILED", 1, TaskInterrupted]
    assert database.queue(name).stats().dead == 1


@pytest.mark.parametrize("task", [exporting, aexporting], ids=["sync", "async"])
def test_task_that_swallows_the_error_has_not_succeeded(database, name, deploy, log, task):
    result = task.using(queue_name=name).enqueue(log, swallows=True)
    deploy(database, atomic="default")
    assert summary(result) == ["READY", 0]
    assert not Group.objects.filter(name="result").exists()


def test_task_that_never_sees_the_error_succeeds(database, name, worker, log):
    database.queue(name).redeclare(max_attempts=1)
    result = exporting.using(queue_name=name).enqueue(log, reports=False)
    agent = worker(database, interrupt_after_s=0)
    until(lambda: "locked" in lines(log))
    agent.send(signal.SIGTERM)
    pass_time(1.5)
    release(log)
    assert agent.wait() == 0
    assert summary(result) == ["SUCCESSFUL", 1]
