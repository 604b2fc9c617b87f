"""The schedules of one task are independent of each other."""

import pytest
from django.db.models import F

from coordination.django_tasks import pause_schedule, periodic, resume_schedule
from coordination.django_tasks.schedule import declarations, status
from coordination.django_tasks.schedule.planning import ABANDONED_US
from coordination.django_tasks.schedule.scheduler import TaskScheduler
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument
from coordination.health.api import read_health
from coordination.health.rules import schedule_problems
from coordination.health.types import Cause
from coordination.queues.app_modules import TASK_MODULES
from tests.support.databases import ALIASES
from tests.support.django_tasks import report_tasks
from tests.support.django_tasks.report_tasks import report
from tests.support.django_tasks.task_queues import attempt_next, summary

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

PLAIN = report.module_path
EU = f"{PLAIN}:eu"
US = f"{PLAIN}:us"


@pytest.fixture
def deploy(monkeypatch, name):
    """Declare schedules that are not due for decades, and return a new process's scheduler."""
    TASK_MODULES.load()
    monkeypatch.setattr(report_tasks, "failing_regions", set())

    def start(backend, *regions):
        monkeypatch.setattr(declarations, "_declared", {})
        for region in regions:
            kwargs = region and {"region": region}
            periodic("0 0 * 2 1#5", name=region, kwargs=kwargs)(report.using(queue_name=name))
        scheduler = TaskScheduler(backend)
        scheduler.step()
        scheduler.step()
        return scheduler

    return start


def rows(backend):
    return ScheduleRow.objects.using(backend.database)


def next_run(backend, scheduler, key):
    """Make one schedule due, and return its last run."""
    rows(backend).filter(pk=key).update(next_run_us=1)
    scheduler.step()
    return report.get_result(rows(backend).get(pk=key).last_result_id)


def problems(cause):
    found = read_health(fresh=True).problems_and_symptoms
    return {problem.subject: problem for problem in found if problem.cause is cause}


def test_each_schedule_makes_up_and_skips_its_own_runs(anywhere, name, deploy):
    scheduler = deploy(anywhere, None, "eu", "us")
    eu = next_run(anywhere, scheduler, EU)
    rows(anywhere).update(next_run_us=1)
    assert problems(Cause.SCHEDULE_OVERDUE).keys() == {PLAIN, EU, US}

    scheduler.step()

    last = {each.name: report.get_result(each.last_result_id) for each in status.statuses()}
    assert last[EU].id == eu.id
    assert {key: run.kwargs for key, run in last.items()} == {
        PLAIN: {},
        EU: {"region": "eu"},
        US: {"region": "us"},
    }
    assert anywhere.queue(name).stats().held == 3


def test_pause_and_run_now_apply_to_one_schedule(database, deploy):
    deploy(database, "eu", "us")

    assert pause_schedule(EU)
    extra = report.get_result(status.run_now(US))

    assert extra.kwargs == {"region": "us"}
    shown = [(each.name, each.is_paused, each.last_result_id) for each in status.statuses()]
    assert shown == [(EU, True, ""), (US, False, extra.id)]
    assert (resume_schedule(US), resume_schedule(EU)) == (False, True)
    for unknown in (PLAIN, f"{PLAIN}:asia"):
        with pytest.raises(InvalidArgument, match=f"Pass one of '{EU}', '{US}'"):
            pause_schedule(unknown)


def test_schedule_without_a_name_keeps_its_state_beside_new_ones(database, deploy):
    run = next_run(database, deploy(database, None), PLAIN)
    pause_schedule(PLAIN)

    deploy(database, None, "eu")

    shown = [(each.name, each.is_paused, each.last_result_id) for each in status.statuses()]
    assert shown == [(PLAIN, True, run.id), (EU, False, "")]


def test_run_replaces_only_the_failed_runs_of_its_own_schedule(anywhere, name, deploy):
    scheduler = deploy(anywhere, "eu", "us")
    anywhere.queue(name).redeclare(backoff=600)
    report_tasks.failing_regions.update({"eu", "us"})
    eu = next_run(anywhere, scheduler, EU)
    us = next_run(anywhere, scheduler, US)
    attempt_next(anywhere, name, count=2)

    next_run(anywhere, scheduler, EU)

    assert (summary(eu)[0], summary(us)[0]) == ("FAILED", "READY")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("failing", "region"), [(EU, "eu"), (PLAIN, "all")], ids=["eu", "plain"])
def test_health_follows_each_schedule(anywhere, name, deploy, failing, region):
    scheduler = deploy(anywhere, None, "eu")
    anywhere.queue(name).redeclare(max_attempts=1)
    report_tasks.failing_regions.add(region)
    (healthy,) = {PLAIN, EU} - {failing}
    for key in [failing] * schedule_problems.FAILING_RUNS + [healthy] * 4:
        next_run(anywhere, scheduler, key)
        attempt_next(anywhere, name)
    next_run(anywhere, scheduler, failing)  # a waiting run does not end the problem

    found = problems(Cause.SCHEDULE_FAILED)
    assert found.keys() == {failing}
    assert found[failing].link.suffix.endswith(PLAIN)

    report_tasks.failing_regions.clear()
    attempt_next(anywhere, name)
    assert not problems(Cause.SCHEDULE_FAILED)


def test_sweeper_that_lacks_the_named_schedules_costs_them_no_run(database, deploy):
    new = deploy(database, None, "eu")
    old = deploy(database, None)
    rows(database).update(next_run_us=1)

    for scheduler in (old, new) * 3:
        scheduler.step()

    runs = TaskRow.objects.values_list("call__kwargs", flat=True)
    assert sorted(runs, key=len) == [{}, {"region": "eu"}]


def test_schedule_that_gets_a_name_is_not_also_enqueued_by_older_code(database, deploy):
    def let_time_pass():
        rows(database).update(confirmed_us=F("confirmed_us") - 2 * ABANDONED_US)

    old = deploy(database, None)
    new = deploy(database, "eu")
    let_time_pass()
    new.step()
    rows(database).update(next_run_us=1)

    for scheduler in (old, new) * 3:
        scheduler.step()
    assert list(TaskRow.objects.values_list("call__kwargs", flat=True)) == [{"region": "eu"}]

    rolled_back = deploy(database, None)
    new.step()
    assert next_run(database, rolled_back, PLAIN).kwargs == {}
