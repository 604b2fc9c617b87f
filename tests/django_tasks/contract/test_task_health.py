"""Health sees failing tasks and schedules, and heartbeats count the running tasks."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.utils import timezone

from coordination import lock
from coordination.django_tasks import cancel, pause_schedule, periodic
from coordination.django_tasks.schedule import declarations, repository, status
from coordination.django_tasks.schedule.scheduler import TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.health.api import read_health
from coordination.health.core import failure_rules
from coordination.health.rules import schedule_problems
from coordination.health.types import Cause
from coordination.queues.app_modules import TASK_MODULES
from coordination.queues.client import activity as activity_module
from coordination.queues.client.activity import activity
from coordination.queues.core import stall_rules
from coordination.workers.heartbeats import attempt_reports
from coordination.workers.heartbeats import sender as heartbeat
from dashboard.workers.queries import read_workers
from tests.support.dashboard.workers import forget_workers, known
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next, finished
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _without_delays(monkeypatch):
    monkeypatch.setattr(failure_rules, "CONFIRM_MS", 0)
    monkeypatch.setattr(failure_rules, "BURST_MS", 0)
    monkeypatch.setattr(failure_rules, "RECOVERY_MS", 0)
    monkeypatch.setattr(schedule_problems, "FAILED_MS", 0)
    activity._reset()
    forget_workers()
    yield
    forget_workers()


@pytest.fixture
def one_attempt(settings):
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"MAX_ATTEMPTS": 1}}


@pytest.fixture
def nightly(anywhere, name, one_attempt, monkeypatch):
    """Register a periodic task that is not due for decades."""
    TASK_MODULES.load()
    monkeypatch.setattr(declarations, "_declared", {})
    task = task_bodies.broken.using(queue_name=name)
    periodic(cron="0 0 * 2 1#5", timezone="UTC")(task)
    TaskScheduler(anywhere).step()
    return task


def problems(cause):
    found = read_health(fresh=True).problems_and_symptoms
    return [problem for problem in found if problem.cause is cause]


@pytest.mark.cases(ci=1)
def test_a_failing_queue_outlasts_its_worker_and_ends_with_successes(
    every_store, name, worker, one_attempt
):
    task = task_bodies.broken.using(queue_name=name)
    for _ in range(10):
        task.enqueue()
    first = worker(every_store)
    until(lambda: [p for p in problems(Cause.QUEUE_FAILING) if p.status == "down"])
    first.kill()

    (problem,) = problems(Cause.QUEUE_FAILING)
    assert (problem.params["task"], problem.params["error"]) == (task.module_path, "KeyError")
    assert problem.link.page == "task-results"

    for _ in range(3):
        task.enqueue(fails=False)
    worker(every_store)
    until(lambda: not problems(Cause.QUEUE_FAILING))


def test_a_process_without_heartbeats_reports_until_the_queue_is_purged(
    anywhere, name, monkeypatch
):
    monkeypatch.setattr(heartbeat, "INTERVAL_S", 0.01)
    monkeypatch.setattr(heartbeat.local, "has_sent", False)
    monkeypatch.setattr(attempt_reports, "testmode", SimpleNamespace(active=lambda: False))
    q = anywhere.queue(name)
    q.publish_many(list(range(5)))
    for _ in range(5):
        one(q).nack(delay=3600)

    until(lambda: problems(Cause.QUEUE_FAILING))
    assert not known().read()
    q.purge()
    assert not problems(Cause.QUEUE_FAILING)


def test_a_few_tasks_with_a_distant_retry_are_named_until_they_are_cancelled(
    database, name, worker, settings
):
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"MAX_ATTEMPTS": 5, "BACKOFF": 600}}
    task = task_bodies.broken.using(queue_name=name)
    results = [task.enqueue(fails=number % 10 == 0) for number in range(30)]
    for _ in range(3):  # they keep the queue from being empty
        task.using(run_after=timezone.now() + timedelta(days=1)).enqueue()
    worker(database)

    def titles():
        return [str(problem.title) for problem in problems(Cause.QUEUE_FAILING)]

    until(lambda: "keep failing" in "".join(titles()) and task.module_path in "".join(titles()))
    assert all(cancel(result.id) for result in results[::10])
    assert titles() == []


def test_postponing_is_no_attempt(database, name, tmp_path):
    task_bodies.scripted.using(queue_name=name).enqueue(str(tmp_path / "calls"), [60])
    attempt_next(database, name)
    assert activity.histories() == ()


def test_a_reject_is_neither_done_nor_failed(database, name):
    task_bodies.rejecting.using(queue_name=name).enqueue()
    attempt_next(database, name)

    (history,) = activity.histories()
    assert history.refused_ms is not None
    assert history.periods == []


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_only_a_skip_of_the_task_itself_is_not_done(database, name, worker, pool):
    worker(database, pool=pool)
    with lock(name):
        tasks = (task_bodies.exclusive, task_bodies.calls_exclusive)
        results = [finished(task.using(queue_name=name).enqueue(name)) for task in tasks]

    def reported():
        histories = attempt_reports.read_histories(deadline_ms=5_000)
        return {found.task: (len(found.skipped_ms), len(found.periods)) for found in histories}

    rows = TaskRow.objects.using(database.database)
    assert [rows.get(pk=result.id).was_skipped for result in results] == [True, False]
    until(lambda: reported() == {tasks[0].module_path: (1, 0), tasks[1].module_path: (0, 1)})


def test_a_thread_that_outlives_its_timeout_is_named(database, name, worker, monkeypatch):
    monkeypatch.setattr(stall_rules, "OVERRUN_S", 0)
    task_bodies.endless.using(queue_name=name).enqueue()
    worker(database, timeout=0.2)

    (problem,) = until(lambda: problems(Cause.QUEUE_STALLED))

    assert str(problem.title).endswith(f"its timeout: {task_bodies.endless.module_path}")


def test_a_worker_without_a_free_thread_reports_its_task(database, name, worker, monkeypatch):
    monkeypatch.setattr(activity_module, "BUSY_S", 0)
    task_bodies.endless.using(queue_name=name).enqueue()
    worker(database, concurrency=1)

    (busy,) = until(lambda: [b for last in known().read() for b in last.report.busy_consumers])

    assert (busy.task, busy.threads) == (task_bodies.endless.module_path, 1)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["processes", "threads"])
def test_only_a_change_of_done_is_progress(database, name, worker, monkeypatch, pool):
    monkeypatch.setattr(activity_module, "BUSY_S", 0)
    monkeypatch.setattr(stall_rules, "HUNG_MS", 1_000)
    for last_page in (0, 5, 10**9):
        task_bodies.paging.using(queue_name=name).enqueue(last_page)
    task_bodies.paging_async.using(queue_name=name).enqueue()
    worker(database, concurrency=4, pool=pool)

    def reported():
        busy = [busy for last in known().read() for busy in last.report.busy_consumers]
        return [(each.advancing, each.overdue, each.ms < 1_000) for each in busy]

    until(lambda: reported() == [(2, 2, True)])
    histories = attempt_reports.read_histories(deadline_ms=5_000)
    assert [history.advanced_ms is not None for history in histories] == [True, True]


def test_the_workers_page_counts_running_tasks(database, name, worker):
    for _ in range(2):
        task_bodies.endless.using(queue_name=name).enqueue()
    worker(database, concurrency=3)

    (row,) = until(lambda: [row for row in read_workers(0).rows if row.report.busy == 2])

    assert (row.state, row.report.slots) == ("working", 3)
    assert row.report.jobs[0].task == task_bodies.endless.module_path


def test_a_schedule_is_overdue_unless_it_is_retired(anywhere, nightly):
    rows = ScheduleRow.objects.using(anywhere.database)
    assert not problems(Cause.SCHEDULE_OVERDUE)
    rows.update(next_run_us=1, error="QueuePaused: it is paused")

    (problem,) = problems(Cause.SCHEDULE_OVERDUE)
    assert "QueuePaused" in str(problem.effect)

    repository.retire(rows.get(), at_us=0, using=anywhere.database)
    assert not problems(Cause.SCHEDULE_OVERDUE)


@pytest.mark.cases(ci=1)
def test_a_schedule_has_failed_until_a_success_or_a_pause(anywhere, name, nightly):
    status.run_now(nightly.module_path)
    attempt_next(anywhere, name)
    nightly.enqueue(fails=False)
    (problem,) = problems(Cause.SCHEDULE_FAILED)
    assert (problem.subject, problem.params["error"]) == (nightly.module_path, "KeyError")
    attempt_next(anywhere, name)
    assert not problems(Cause.SCHEDULE_FAILED)

    nightly.enqueue()
    attempt_next(anywhere, name)
    assert problems(Cause.SCHEDULE_FAILED)
    pause_schedule(nightly.module_path)
    assert not problems(Cause.SCHEDULE_FAILED)
