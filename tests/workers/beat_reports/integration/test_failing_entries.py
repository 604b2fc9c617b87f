"""Health names the entries that a running beat cannot send, until one of its sends succeeds."""

import sys

import pytest
from celery.beat import Scheduler
from celery.schedules import schedule
from django.core.management import call_command
from django.db import connection

from coordination import conf
from coordination.health import root_causes
from coordination.health.api import read_health, reset_health
from coordination.health.types import Cause, HealthStatus, Problem
from coordination.runtime import clock
from coordination.workers.beat import SharedScheduler
from coordination.workers.beat_reports.repository import read_beats
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

BROKEN_APP = """
from celery import Celery

app = Celery("orders", broker="memory://")
app.conf.beat_schedule = {"often": {"task": "orders.often", "schedule": 0.2}}

@app.task(name="orders.often")
def often(order):
    pass
"""
FAILING = """
from coordination.workers.beat_reports.repository import read_beats
print([beat.failures for beat in read_beats()])
"""
DISABLE = """
from django_celery_beat.models import PeriodicTask
entry = PeriodicTask.objects.get(name="often")
entry.enabled = False
entry.save()
"""


@pytest.fixture(autouse=True)
def _running(monkeypatch):
    monkeypatch.setattr(conf, "STARTED_MS", clock.time_ms())
    with all_processes_running():
        yield
    reset_health()


def problems():
    return read_health(fresh=True).problems


def failing_beat():
    beat = SteppedBeat("invoices").step().send("invoices", fails=True)
    age_records(100)
    return beat.step()


@pytest.mark.parametrize("scheduler", [Scheduler, SharedScheduler])
def test_an_entry_that_keeps_failing_is_named_until_it_is_sent(scheduler):
    beat = SteppedBeat("invoices", "reminders", scheduler=scheduler).step()
    beat.send("invoices", fails=True).send("invoices", fails=True)
    assert not problems()

    age_records(31)
    beat.send("invoices", fails=True).send("reminders")
    (problem,) = problems()
    assert problem.cause is Cause.CELERY_BEAT_FAILING
    assert str(problem.title).endswith(": TypeError")
    assert str(problem.effect).endswith("since: invoices.")

    beat.send("invoices")
    assert not problems()


def test_a_single_failure_outlasts_a_restart_and_ends_with_another_process():
    SteppedBeat("nightly").step().send("nightly", fails=True)
    age_records(60)
    restarted = SteppedBeat("nightly").step()
    assert not problems()

    age_records(40)
    restarted.step()
    assert [beat.state for beat in read_beats()] == ["failing"]

    restarted.send("nightly")
    assert not problems()


def test_a_success_during_an_outage_of_the_database_is_reported_later():
    beat = failing_beat()
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_beat RENAME TO away")
        try:
            beat.send("invoices")
        finally:
            cursor.execute("ALTER TABLE away RENAME TO concord_celery_beat")
    assert problems()

    beat.step()

    assert not problems()


def test_a_schedule_that_raises_counts_until_it_works():
    class Broken(schedule):
        def is_due(self, last_run_at):
            raise LookupError

    beat = SteppedBeat("nightly").step()
    entry = beat.scheduler.schedule["nightly"]
    working, entry.schedule = entry.schedule, Broken(1)
    with pytest.raises(LookupError):
        beat.scheduler.is_due(entry)
    beat.report()
    assert read_beats()[0].failures["nightly"].error == "LookupError"

    entry.schedule = working
    beat.scheduler.is_due(entry)
    beat.report()
    assert not read_beats()[0].failures


def test_an_outage_of_the_broker_explains_the_failures():
    failing_beat()
    (beat,) = problems()
    outage = Problem(cause=Cause.BROKER_UNREACHABLE, subject="", status=HealthStatus.DOWN)

    assert root_causes.explains(outage, beat)


def test_the_command_lists_and_dismisses_the_failures(capsys):
    beat = failing_beat()
    with pytest.raises(SystemExit):
        call_command("concord", "beats")
    assert "invoices (TypeError)" in capsys.readouterr().out

    call_command("concord", "beats", "--dismiss", read_beats()[0].id, "--reason", "It is repaired.")

    beat.step()
    assert [each.state for each in read_beats()] == ["running"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "scheduler",
    [
        "django_celery_beat.schedulers.DatabaseScheduler",
        "coordination.workers.database_beat.SharedDatabaseScheduler",
    ],
)
def test_an_entry_in_the_database_fails_until_it_is_disabled(scheduler, tmp_path):
    pytest.importorskip("django_celery_beat")
    settings = "DATABASES['default']['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}\n"
    settings += "INSTALLED_APPS.append('django_celery_beat')"
    project = UserProject(tmp_path, settings, {"orders/celery.py": BROKEN_APP})
    project.manage("migrate")
    command = [sys.executable, "-m", "celery", "--app=orders.celery", "beat", "-S", scheduler]
    environment = project.environment | {"DJANGO_SETTINGS_MODULE": "orders.settings"}
    environment.pop("CELERY_BROKER_URL", None)

    def failures():
        return project.manage("shell", "-v0", "-c", FAILING).stdout

    with in_background(command, project.folder, environment) as beat:
        until(lambda: "TypeError" in failures(), within_s=60)
        project.manage("shell", "-v0", "-c", DISABLE)
        until(lambda: failures().strip() == "[{}]", within_s=60)

    assert "Health cannot" not in beat.output
