"""A schedule's new run replaces its earlier runs that wait for a retry."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from coordination.django_tasks import TaskCancelled, cancel, periodic, retry, task_options
from coordination.django_tasks.framework import task
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.schedule import declarations, repository
from coordination.django_tasks.schedule import scheduler as scheduler_module
from coordination.django_tasks.schedule.scheduler import TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import SKIPPED, TaskRow
from coordination.health.api import read_health
from coordination.health.types import Cause
from coordination.queues.app_modules import TASK_MODULES
from coordination.runtime import clock
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_queues import attempt_next, summary
from tests.support.threads import at_once

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

REPLACED = ["FAILED", 1, ConnectionError, TaskCancelled]
RETRYING = ["READY", 1, ConnectionError]
steps = []
"""What the next attempt does. Without a step, it fails."""


@task_options(max_attempts=10, backoff=3600)
@task
def digest():
    if not steps or steps.pop()() != "succeed":
        raise ConnectionError


class DigestSchedule:
    """Drives the schedule of `digest`, which by itself is not due for decades."""

    def __init__(self, backend, name):
        self.backend = backend
        self.name = name
        self.task = periodic(cron="0 0 * 2 1#5")(digest.using(queue_name=name))
        self.rows = ScheduleRow.objects.using(backend.database)
        self.scheduler = TaskScheduler(backend)
        self.scheduler.step()
        self.scheduler.step()

    def next_run(self):
        self.rows.update(next_run_us=1)
        self.scheduler.step()
        return digest.get_result(self.rows.get().last_result_id)

    def attempt(self, step=None, **options):
        steps[:] = [step] if step else []
        attempt_next(self.backend, self.name, **options)

    def failed_run(self):
        result = self.next_run()
        self.attempt()
        return result

    def next_run_in_another_thread(self):
        at_once(self.next_run)


@pytest.fixture
def schedule(monkeypatch, name):
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})
    return lambda backend: DigestSchedule(backend, name)


def failing_schedules():
    found = read_health(fresh=True).problems_and_symptoms
    return [problem.params["error"] for problem in found if problem.cause is Cause.SCHEDULE_FAILED]


@pytest.mark.cases(ci=1)
def test_outage_leaves_one_run_and_shows_in_health_until_a_success(anywhere, name, schedule):
    digests = schedule(anywhere)
    runs = [digests.failed_run() for _ in range(4)]

    assert [summary(run) for run in runs] == [REPLACED] * 3 + [RETRYING]
    assert f"replaced by the newer run {runs[1].id}" in runs[0].errors[-1].traceback
    last = digests.next_run()
    assert failing_schedules() == ["ConnectionError"]

    digests.attempt(lambda: "succeed")
    TaskReconciler(anywhere).step()

    assert summary(last) == ["SUCCESSFUL", 1]
    assert failing_schedules() == []
    assert anywhere.queue(name).stats().held == 0
    assert anywhere.queue(name).stats().dead == 0


def test_runs_that_an_operator_cancels_are_no_failures(database, schedule):
    digests = schedule(database)
    for _ in range(3):
        assert cancel(digests.failed_run().id)

    assert failing_schedules() == []


def test_tasks_that_were_enqueued_or_retried_by_hand_are_left_alone(database, schedule):
    digests = schedule(database)
    enqueued = digests.task.enqueue()
    digests.attempt()
    retried = digests.failed_run()
    assert cancel(retried.id)
    assert retry(retried.id)
    digests.attempt()

    digests.next_run()

    assert [summary(enqueued)[0], summary(retried)[0]] == ["READY", "READY"]


def test_backlog_of_an_earlier_release_is_replaced(database, schedule):
    digests = schedule(database)
    backlog = []
    for _ in range(3):
        backlog.append(digests.task.enqueue())
        digests.attempt()
    *earlier_ids, last_id = (run.id for run in backlog)
    digests.rows.update(last_run_us=1, last_result_id=last_id, unfinished_ids=earlier_ids)

    digests.next_run()

    assert [summary(run) for run in backlog] == [REPLACED] * 3
    assert digests.rows.get().unfinished_ids == []


@pytest.mark.parametrize("newer", ["waiting", "skipped", "cancelled"])
def test_run_that_fails_after_the_next_was_enqueued(database, schedule, newer):
    digests = schedule(database)
    slow = digests.next_run()
    digests.attempt(digests.next_run_in_another_thread)
    assert digests.scheduler._wake_at <= clock.monotonic() + scheduler_module.OVERLAP_POLL_S
    row = TaskRow.objects.get(pk=digests.rows.get().last_result_id)
    if newer == "skipped":
        TaskRow.objects.filter(pk=row.pk).update(call={**row.call, SKIPPED: True})
    elif newer == "cancelled":
        cancel(row.pk)

    digests.scheduler.step()

    assert summary(slow) == (REPLACED if newer == "waiting" else RETRYING)


def test_run_whose_worker_was_lost_is_replaced(database, schedule):
    digests = schedule(database)
    lost = digests.failed_run()
    now = timezone.now()
    TaskRow.objects.update(
        status="RUNNING", errors=[], last_attempted_at=now, heard_until=now - timedelta(hours=1)
    )

    digests.next_run()

    assert summary(lost) == ["FAILED", 1, WorkerVanished, TaskCancelled]


def test_atomic_run_that_has_committed_is_not_cancelled(database, schedule):
    database.options["ATOMIC"] = True
    digests = schedule(database)
    committed = digests.next_run()
    digests.attempt(lambda: "succeed", atomic="default")
    # As after a timeout in one of its `on_commit()` hooks.
    TaskRow.objects.update(status="READY", receipt="1.lost", finished_at=None)
    digests.next_run()

    assert summary(committed) == ["SUCCESSFUL", 1]


def test_replacement_rolls_back_with_the_new_run(database, schedule, monkeypatch):
    def fail_before_commit(point):
        if point == "schedule.enqueue.after":
            raise RuntimeError

    digests = schedule(database)
    first = digests.failed_run()
    monkeypatch.setattr(repository, "hit", fail_before_commit)

    assert digests.next_run().id == first.id
    assert summary(first) == RETRYING


def test_locked_run_does_not_hold_up_its_schedule(database, schedule):
    digests = schedule(database)
    first = digests.failed_run()
    with transaction.atomic():
        TaskRow.objects.select_for_update().get()
        digests.next_run_in_another_thread()

    digests.scheduler.step()

    assert summary(first) == REPLACED
