"""Any number of schedulers enqueue each run of a periodic task once."""

import os
import signal
from datetime import UTC, datetime, timedelta

import pytest
from django.db.models import F
from django.utils import timezone

from coordination.django_tasks import periodic
from coordination.django_tasks.framework import task_enqueued
from coordination.django_tasks.schedule import declarations, repository, status
from coordination.django_tasks.schedule.scheduler import ABANDONED_US, TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import fork_until
from tests.support.queues.consumption import drained
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

# Both are due decades from now, so that no run falls into a test.
EARLY = "0 0 * 2 1#5"
LATE = "0 9 * 2 1#5"
POINTS = ["claim.before", "claim.after", "enqueue.after", "commit.after"]


@pytest.fixture
def deploy(monkeypatch, name):
    """Declare a schedule, and return a new process's scheduler after its first steps."""
    declarations.TASK_MODULES.load()

    def start(backend, cron=EARLY):
        monkeypatch.setattr(declarations, "_declared", {})
        periodic(cron=cron, timezone="UTC")(task_bodies.add.using(queue_name=name))
        scheduler = TaskScheduler(backend)
        scheduler.step()
        scheduler.step()
        return scheduler

    return start


def miss_many_runs(backend):
    ScheduleRow.objects.using(backend.database).update(next_run_us=1)


def runs(backend):
    return list(TaskRow.objects.using(backend.database).values_list("pk", flat=True))


def shown():
    return status.statuses()[0]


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


@pytest.mark.sample(8)
@pytest.mark.core(4)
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


@pytest.mark.core(2)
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
