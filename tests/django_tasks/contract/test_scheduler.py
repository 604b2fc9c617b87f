"""Any number of schedulers enqueue each run of a periodic task once."""

import os
import signal
from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection
from django.db.models import F
from django.utils import timezone

from coordination import Postpone
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.django_tasks import cancel, pause_schedule, periodic, resume_schedule
from coordination.django_tasks.framework import task, task_enqueued
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.schedule import declarations, repository, status
from coordination.django_tasks.schedule.planning import ABANDONED_US
from coordination.django_tasks.schedule.scheduler import TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument
from coordination.kernel.timestamps import to_us
from coordination.queues.app_modules import TASK_MODULES
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.audit_log import outcomes
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import fork_until, run_all_tasks
from tests.support.queues.consumption import drained
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

# Both are due decades from now, so that no run falls into a test.
EARLY = "0 0 * 2 1#5"
LATE = "0 9 * 2 1#5"
DAILY = "0 4 * * *"
POINTS = ["claim.before", "claim.after", "enqueue.after", "commit.after"]


@pytest.fixture
def deploy(monkeypatch, name):
    """Declare a schedule, and return a new process's scheduler after its first steps."""
    TASK_MODULES.load()

    def start(backend, cron=EARLY, queue_name=name):
        monkeypatch.setattr(declarations, "_declared", {})
        if cron:
            periodic(cron=cron, timezone="UTC")(task_bodies.add.using(queue_name=queue_name))
        scheduler = TaskScheduler(backend)
        scheduler.step()
        scheduler.step()
        return scheduler

    return start


@pytest.fixture
def set_clock(monkeypatch):
    """Stop the schedules' clock at a day and time in January 2040, first at the start of day 1."""

    def move_to(*fields):
        at_us = to_us(datetime(2040, 1, *fields, tzinfo=UTC))
        monkeypatch.setattr(repository, "now_us", lambda _using: at_us)

    move_to(1)
    return move_to


def miss_many_runs(backend):
    ScheduleRow.objects.using(backend.database).update(next_run_us=1)


def runs(backend):
    return list(TaskRow.objects.using(backend.database).values_list("pk", flat=True))


def shown():
    return status.statuses()[0]


@pytest.mark.cases(quick="all")
def test_racing_schedulers_make_up_one_missed_run(every_store, name, deploy):
    schedulers = [deploy(every_store) for _ in range(4)]
    next_run_at = shown().next_run_at
    assert not runs(every_store)
    miss_many_runs(every_store)
    assert shown().is_overdue

    at_once(*[scheduler.step for scheduler in schedulers])
    schedulers[0].step()

    (message,) = drained(every_store.queue(name), at_least=1)
    assert runs(every_store) == [message.id] == [shown().last_result_id]
    assert shown().next_run_at == next_run_at


@pytest.mark.cases(ci=8)
@pytest.mark.parametrize("point", [*(f"schedule.{point}" for point in POINTS), "relay"])
def test_run_is_enqueued_once_wherever_a_scheduler_is_killed(
    every_store, name, deploy, tmp_path, point
):
    using = every_store.database
    if point == "relay":
        has_outbox = every_store.queue(name).store.database is None
        point = "outbox.publish.after" if has_outbox else "schedule.commit.after"
    survivor = deploy(every_store)
    miss_many_runs(every_store)

    assert fork_until(point, survivor.step, tmp_path).wait() == -signal.SIGKILL
    until(lambda: survivor.step() or not shown().is_overdue)
    until(lambda: not relay.relay(using) and not OutboxMessage.objects.using(using).exists())

    (message,) = drained(every_store.queue(name), at_least=1)
    assert runs(every_store) == [message.id]


@pytest.mark.parametrize("point", POINTS)
def test_frozen_scheduler_neither_blocks_another_nor_repeats_a_run(
    database, deploy, tmp_path, point
):
    other = deploy(database)
    miss_many_runs(database)
    frozen = fork_until(f"schedule.{point}", other.step, tmp_path, signal.SIGSTOP)
    os.waitpid(frozen.pid, os.WUNTRACED)
    try:
        other.step()
    finally:
        frozen.send(signal.SIGCONT)

    assert frozen.wait() == 0
    assert len(runs(database)) == 1


def test_clock_of_the_host_does_not_count(database, deploy, monkeypatch):
    class Future(datetime):
        @classmethod
        def now(cls, tz=UTC):
            return datetime.now(tz) + timedelta(days=36_500)

    scheduler = deploy(database)
    monkeypatch.setattr(repository, "datetime", Future)
    monkeypatch.setattr(timezone, "now", Future.now)
    scheduler.step()

    assert not runs(database)


@pytest.mark.parametrize(("before", "after"), [(EARLY, LATE), (LATE, EARLY)])
def test_sweeper_that_started_last_decides_the_timetable_while_it_runs(
    database, deploy, before, after
):
    def let_time_pass():
        ScheduleRow.objects.update(confirmed_us=F("confirmed_us") - 2 * ABANDONED_US)

    old = deploy(database, before)
    new = deploy(database, after)
    let_time_pass()
    new.step()
    old.step()
    assert shown().next_run_at.hour == int(after.split()[1])

    let_time_pass()
    old.step()
    assert shown().next_run_at.hour == int(before.split()[1])
    assert not runs(database)


def test_deploy_of_another_timetable_makes_up_a_missed_run(database, deploy):
    deploy(database, EARLY)
    miss_many_runs(database)
    deploy(database, LATE)

    assert len(runs(database)) == 1
    assert shown().next_run_at.hour == 9


def test_receiver_that_breaks_the_transaction_is_reported(database, deploy):
    def receiver(**_):
        ScheduleRow.objects.update(next_run_us=None)

    scheduler = deploy(database)
    miss_many_runs(database)
    task_enqueued.connect(receiver)
    try:
        scheduler.step()
    finally:
        task_enqueued.disconnect(receiver)

    assert "TransactionManagementError" in shown().error
    assert not runs(database)


def test_run_waits_for_a_paused_queue_and_holds_up_no_other(database, name, deploy, caplog):
    deploy(database)
    periodic(cron=EARLY)(task_bodies.endless.using(queue_name=f"{name}-2"))
    scheduler = TaskScheduler(database)
    scheduler.step()
    database.queue(name).pause()
    miss_many_runs(database)
    scheduler.step()
    scheduler.step()
    assert len(runs(database)) == 1
    assert "QueuePaused" in shown().error
    assert [record.levelname for record in caplog.records].count("ERROR") == 1

    database.queue(name).resume()
    scheduler.step()

    assert len(runs(database)) == 2
    assert shown().error == ""


def test_run_now_leaves_the_next_run_alone(anywhere, deploy):
    deploy(anywhere)
    before = shown()

    assert [status.run_now(before.name)] == runs(anywhere) == [shown().last_result_id]
    assert shown().next_run_at == before.next_run_at
    with pytest.raises(InvalidArgument, match="nightly"):
        status.run_now("nightly")


def count_runs_after_due_time(scheduler, backend):
    miss_many_runs(backend)
    scheduler.step()
    return len(runs(backend))


def test_runs_are_skipped_until_the_previous_one_starts(anywhere, name, deploy):
    scheduler = deploy(anywhere)
    assert [count_runs_after_due_time(scheduler, anywhere) for _ in range(3)] == [1, 1, 1]
    assert [shown().unstarted_id] == runs(anywhere)
    assert not shown().is_overdue

    run_all_tasks(anywhere, anywhere.queue(name))

    assert shown().unstarted_id is None
    assert count_runs_after_due_time(scheduler, anywhere) == 2


@task
def busy():
    raise Postpone(600)


def test_runs_are_skipped_while_the_previous_one_is_postponed(database, name, deploy, worker):
    deploy(database, None)
    periodic(cron=EARLY)(busy.using(queue_name=name))
    status.run_now(busy.module_path)
    worker(database)
    until(lambda: database.queue(name).stats().delayed)

    assert count_runs_after_due_time(TaskScheduler(database), database) == 1


def test_later_run_does_not_hide_one_that_still_waits(database, deploy):
    scheduler = deploy(database)
    first = status.run_now(shown().name)
    assert cancel(status.run_now(shown().name))

    assert count_runs_after_due_time(scheduler, database) == 2
    assert shown().unstarted_id == first


@pytest.mark.parametrize("fate", ["cancelled", "pruned", "lost", "in a former queue"])
def test_run_that_never_starts_does_not_silence_its_schedule(database, name, deploy, fate):
    scheduler = deploy(database)
    first = status.run_now(shown().name)
    if fate == "cancelled":
        cancel(first)
    elif fate == "pruned":
        TaskRow.objects.all().delete()
    elif fate == "lost":
        database.queue(name).purge()
        TaskReconciler(database).step()
    else:
        scheduler = deploy(database, queue_name=f"{name}-2")
    miss_many_runs(database)
    scheduler.step()

    assert shown().last_result_id != first


@pytest.mark.parametrize("cron", [DAILY, "0 5 * * *"])
def test_restored_schedule_waits_for_its_time(anywhere, deploy, set_clock, cron):
    deploy(anywhere, DAILY)
    deploy(anywhere, None)
    set_clock(9)
    deploy(anywhere, cron)
    assert not runs(anywhere)

    set_clock(20)  # this is downtime
    deploy(anywhere, cron)
    assert len(runs(anywhere)) == 1


def test_removed_schedule_runs_until_its_last_sweeper_stops(database, deploy, set_clock):
    old = deploy(database, DAILY)
    new = deploy(database, None)
    set_clock(1, 4)
    for scheduler in (new, old, new, old):
        scheduler.step()
    (only,) = runs(database)
    cancel(only)

    set_clock(1, 5)
    new.step()
    set_clock(9)
    deploy(database, DAILY)
    assert runs(database) == [only]


@pytest.mark.parametrize("sweeper", ["of another project", "that fails to import", "of old code"])
def test_downtime_is_not_taken_for_a_removal(database, deploy, set_clock, monkeypatch, sweeper):
    old = deploy(database, None)
    deploy(database, DAILY)
    if sweeper == "of another project":
        ScheduleRow.objects.update(project="blog blog.settings")
        deploy(database, None)
    elif sweeper == "that fails to import":
        errors = [("shop.tasks", ImportError())]
        monkeypatch.setattr(TASK_MODULES, "load_errors", lambda: errors)
        deploy(database, None)
    else:
        old.step()
    set_clock(9)
    deploy(database, DAILY)

    assert len(runs(database)) == 1


def test_new_timetable_that_has_missed_no_run_waits(database, deploy, set_clock):
    deploy(database, DAILY)
    set_clock(9)
    deploy(database, "0 0 1 7 *")

    assert not runs(database)


@pytest.mark.parametrize(
    ("cron", "corrected", "due", "count"),
    [
        (DAILY, (1, 5), (2, 4), 2),
        (DAILY, (8, 5), (9, 4), 2),
        (DAILY, (9, 3), (9, 4), 1),
        ("* * * * *", (9, 3, 50), (9, 3, 51), 2),
        ("* * * * *", (9, 3, 59, 30), (9, 4), 1),
    ],
)
def test_only_a_large_step_back_of_the_clock_plans_runs_again(
    database, deploy, set_clock, cron, corrected, due, count
):
    scheduler = deploy(database, cron)
    set_clock(9, 4)
    scheduler.step()
    if due == (9, 4):  # before its own time, the first run must hold up nothing
        cancel(shown().last_result_id)
    for moment in (corrected, due):
        set_clock(*moment)
        scheduler.step()

    assert len(runs(database)) == count


def test_run_stays_due_while_the_database_is_read_only(database, deploy, caplog):
    scheduler = deploy(database)
    miss_many_runs(database)
    connection.cursor().execute("SET default_transaction_read_only = on")
    try:
        with pytest.raises(OUTAGE_ERRORS):
            scheduler.step()
    finally:
        connection.close()
    scheduler.step()

    assert len(runs(database)) == 1
    assert "ERROR" not in [record.levelname for record in caplog.records]


def test_pause_survives_deploys_and_no_run_is_made_up(anywhere, deploy, set_clock):
    deploy(anywhere, DAILY)
    path = shown().name
    assert [pause_schedule(path, actor="ada") for _ in range(2)] == [True, False]
    for day, cron in enumerate([DAILY, None, "0 5 * * *"], start=2):
        set_clock(day)
        scheduler = deploy(anywhere, cron)
    assert (shown().is_paused, shown().next_run_at) == (True, None)

    assert [resume_schedule(path, actor="ada") for _ in range(2)] == [True, False]
    scheduler.step()
    assert not runs(anywhere)
    set_clock(4, 5)
    scheduler.step()
    assert len(runs(anywhere)) == 1


def test_pause_stops_a_sweeper_that_has_read_the_row(database, deploy):
    scheduler = deploy(database)
    miss_many_runs(database)
    row = ScheduleRow.objects.get()
    pause_schedule(row.name)
    declared, using = status.find(row.name)

    assert repository.enqueue_due(row, declared, at_us=2, using=using) is None
    assert not shown().is_overdue
    assert count_runs_after_due_time(scheduler, database) == 0


@pytest.mark.parametrize("path", ["nightly", task_bodies.add])
def test_pause_of_an_unknown_schedule_is_refused_and_audited(database, path):
    with pytest.raises(InvalidArgument):
        pause_schedule(path)

    assert [(entry.action, entry.status) for entry in outcomes()] == [("pause_schedule", "refused")]
