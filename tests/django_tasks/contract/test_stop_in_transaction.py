"""A view in `atomic()` stops a task, and then needs the rows that the task has locked."""

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

from coordination.django_tasks import TaskCancelled, stop, stop_requests
from coordination.django_tasks.core import stop_rules
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.watcher import INTERVAL_S
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.cut_off_tasks import exporting, lines, release, stopping_itself
from tests.support.django_tasks.task_queues import finished, summary
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

STOPPED = ["FAILED", 1, TaskCancelled]
WORKERS = [
    pytest.param({"atomic": "default"}, id="atomic"),
    pytest.param({"atomic": "default", "pool": "processes"}, id="atomic-child"),
    pytest.param({}, id="plain"),
    pytest.param({"pool": "processes"}, id="child"),
]


@pytest.fixture
def log(tmp_path):
    return str(tmp_path / "task.log")


@pytest.fixture
def start_export(database, name, worker, log):
    def start(options, **kwargs):
        Group.objects.create(name="export")
        result = exporting.using(queue_name=name).enqueue(log, **kwargs)
        worker(database, **options)
        until(lambda: "locked" in lines(log))
        return result

    return start


def update_export():
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL lock_timeout = '30s'")
    assert Group.objects.filter(name="export").update(name="cancelled")


def has_result():
    return Group.objects.filter(name="result").exists()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", WORKERS)
def test_view_gets_the_tasks_rows(start_export, log, options):
    result = start_export(options)
    with transaction.atomic():
        assert stop(result.id)
        update_export()
    assert summary(finished(result)) == STOPPED
    assert "Stopped by" in result.errors[0].traceback
    assert until(lambda: lines(log)[2:]) == ["stop"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", WORKERS)
@pytest.mark.parametrize("scope", ["transaction", "savepoint"])
def test_task_runs_again_after_the_views_rollback(start_export, log, options, scope):
    result = start_export(options)
    with transaction.atomic():
        with transaction.atomic():
            assert stop(result.id)
            update_export()
            transaction.set_rollback(scope == "savepoint")
        transaction.set_rollback(scope == "transaction")
    release(log)
    assert summary(finished(result)) == ["SUCCESSFUL", 1]
    assert (lines(log).count("start"), has_result()) == (2, True)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", WORKERS)
def test_single_attempt_does_not_run_again_after_the_views_rollback(
    database, name, start_export, log, options
):
    database.queue(name).redeclare(max_attempts=1)
    result = start_export(options)
    with transaction.atomic():
        assert stop(result.id)
        update_export()
        transaction.set_rollback(True)
    release(log)
    assert summary(finished(result))[:2] == ["FAILED", 1]
    assert lines(log).count("start") == 1


def test_atomic_task_that_never_reports_loses_its_transaction(start_export, log):
    result = start_export({"atomic": "default"}, reports=False)
    with transaction.atomic():
        assert stop(result.id)
        update_export()
    release(log)
    assert (summary(finished(result)), has_result()) == (STOPPED, False)


def test_task_that_is_saving_its_value_causes_no_deadlock(start_export, log):
    result = start_export({"atomic": "default"}, reports=False)
    with transaction.atomic():
        assert stop(result.id)
        release(log)
        pass_time(1.5)  # the task's own wait has now passed PostgreSQL's check for a deadlock
        update_export()
    assert (summary(finished(result)), has_result()) == (STOPPED, False)


def test_plain_task_is_left_alone_while_the_view_does_not_wait(start_export, log, monkeypatch):
    monkeypatch.setattr(stop_rules, "UNDISTURBED_S", 600)
    result = start_export({})
    with transaction.atomic():
        assert stop(result.id)
        pass_time(4 * INTERVAL_S)
        transaction.set_rollback(True)
    release(log)
    assert (summary(finished(result)), lines(log)) == (["SUCCESSFUL", 1], ["start", "locked"])


def test_view_that_waits_outside_the_database_interrupts_the_task(start_export, log, monkeypatch):
    monkeypatch.setattr(stop_rules, "UNDISTURBED_S", 1)
    result = start_export({})
    with transaction.atomic():
        assert stop(result.id)
        until(lambda: "stop" in lines(log))
    assert summary(finished(result)) == STOPPED


def test_atomic_task_that_stops_itself_is_not_restarted(database, name, worker, log):
    result = stopping_itself.using(queue_name=name).enqueue(log)
    worker(database, atomic="default")
    until(lambda: lines(log))
    pass_time(4 * INTERVAL_S)
    release(log)
    assert (summary(finished(result)), lines(log)) == (["SUCCESSFUL", 1], ["start"])


def test_open_stop_delays_no_other_heartbeat(database, name):
    ids = [task_bodies.add.using(queue_name=name).enqueue().id for _ in range(2)]
    maintainer = ResultMaintainer("default")
    for id_ in ids:
        TaskRow.objects.filter(pk=id_).update(status="RUNNING", receipt=f"1.{id_}")
        maintainer.add({f"1.{id_}": id_})
    with transaction.atomic():
        stop_requests.wait_for_caller(ids[0], using="default")
        maintainer.step()
    assert [row.pk for row in TaskRow.objects.exclude(heard_until=None)] == ids[1:]
