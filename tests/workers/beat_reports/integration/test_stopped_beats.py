"""Health names a beat that has stopped, until it is back or dismissed."""

import os
import socket
import sys
from dataclasses import replace

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from coordination import conf
from coordination.health import root_causes
from coordination.health.api import read_health, reset_health
from coordination.health.types import Cause, HealthStatus, Problem
from coordination.runtime import clock
from coordination.workers.beat import SharedScheduler
from coordination.workers.beat_reports.repository import read_beats
from coordination.workers.beat_reports.tables import CeleryBeat
from tests.support.audit_log import outcomes
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.connections.mariadb import DRIVER
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running
from tests.support.supervisor.projects import UserProject, in_background

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

REASON = ("--reason", "It is gone for good.")
EAGER_APP = """
from celery import Celery

app = Celery("orders", broker="memory://")
app.conf.beat_schedule = {"often": {"task": "orders.often", "schedule": 0.05}}
"""


@pytest.fixture(autouse=True)
def _running(monkeypatch):
    monkeypatch.setattr(conf, "STARTED_MS", clock.time_ms())
    with all_processes_running():
        yield
    reset_health()


def problems():
    return read_health(fresh=True).problems


def test_only_the_stopped_beat_is_named_for_days_until_it_is_back():
    other = SteppedBeat("invoices").step()
    age_records(200)
    SteppedBeat("reminders").step()
    age_records(80)
    other.step()
    assert not problems()

    age_records(5 * 86_400)
    other.step()
    (problem,) = problems()
    assert problem.cause is Cause.CELERY_BEAT_STOPPED
    assert str(problem.effect) == "Its periodic tasks are not sent: reminders."

    SteppedBeat("reminders").step()
    assert not problems()


def test_a_restart_with_another_schedule_replaces_the_record():
    SteppedBeat("old").step()
    age_records(20)

    SteppedBeat("new").step()

    assert [list(beat.schedule.entries) for beat in read_beats()] == [["new"]]


def test_a_beat_is_stuck_only_once_its_sleep_is_over(monkeypatch):
    beat = SteppedBeat("hourly").step()
    started_at = clock.monotonic()

    def state_after(seconds):
        age_records(seconds)
        with monkeypatch.context() as patch:
            patch.setattr(clock, "monotonic", lambda: started_at + seconds)
            beat.report()
        return read_beats()[0].state

    assert state_after(290) == "running"
    assert state_after(400) == "stuck"


class Unreadable(SharedScheduler):
    def _load_last_run(self, entry):
        raise ValueError(entry.name)


def test_a_beat_that_never_finishes_a_tick_does_not_end_the_alarm():
    SteppedBeat("hourly").step()
    age_records(100)

    SteppedBeat("hourly").report()

    assert [beat.state for beat in read_beats()] == ["stuck"]


def test_a_shared_scheduler_that_stays_paused_is_stuck():
    beat = SteppedBeat("hourly", scheduler=Unreadable).step()
    age_records(100)
    beat.step()

    (problem,) = problems()

    assert "scheduler is stuck" in str(problem.fix)


@pytest.mark.parametrize(
    ("server", "is_stuck", "expected"),
    [
        ((Cause.DATABASE_UNREACHABLE, "default"), False, True),
        ((Cause.BROKER_UNREACHABLE, ""), True, True),
        ((Cause.BROKER_UNREACHABLE, ""), False, False),
    ],
)
def test_an_outage_explains_only_a_beat_that_it_holds_up(server, is_stuck, expected):
    SteppedBeat("hourly").step()
    age_records(100)
    (beat,) = problems()
    beat = replace(beat, params={**beat.params, "is_stuck": is_stuck})
    outage = Problem(cause=server[0], subject=server[1], status=HealthStatus.DOWN)

    assert root_causes.explains(outage, beat) is expected


def test_the_command_dismisses_only_a_stopped_beat(capsys):
    beat = SteppedBeat("hourly").step()
    beat_id = CeleryBeat.objects.get().id
    with pytest.raises(CommandError, match="No beat with the id") as raised:
        call_command("concord", "beats", "--dismiss", beat_id, *REASON)
    assert raised.value.returncode == 1
    age_records(100)
    with pytest.raises(SystemExit):
        call_command("concord", "beats")
    assert f"concord beats --dismiss {beat_id}" in capsys.readouterr().out

    call_command("concord", "beats", "--dismiss", beat_id, *REASON)

    assert not problems()
    entry = outcomes()[-1]
    assert (entry.action, entry.name, entry.after) == ("dismiss_beat", beat_id, {"dismissed": 1})
    beat.step()
    assert [each.id for each in read_beats()] == [beat_id]


def test_a_beat_that_starts_before_migrate_warns_once_and_reports_later(caplog):
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_beat RENAME TO away")
        try:
            beat = SteppedBeat("hourly").step().step()
            assert read_beats() == []
        finally:
            cursor.execute("ALTER TABLE away RENAME TO concord_celery_beat")
    beat.step()

    assert caplog.text.count("Health cannot see this beat") == 1
    assert len(read_beats()) == 1


def run_beat(project):
    command = [sys.executable, "-m", "celery", "--app=orders.celery", "beat", "--loglevel=info"]
    environment = project.environment | {"DJANGO_SETTINGS_MODULE": "orders.settings"}
    environment.pop("CELERY_BROKER_URL", None)
    return in_background(command, project.folder, environment)


def test_a_beat_keeps_sending_while_its_database_is_silent(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "orders"}
        database |= {"HOST": "127.0.0.1", "PORT": silent.getsockname()[1]}
        settings = f"DATABASES = {{'default': {database!r}}}"
        project = UserProject(tmp_path, settings, {"orders/celery.py": EAGER_APP})
        with run_beat(project) as beat:
            beat.wait_for("Health cannot see this beat")

            assert beat.output.partition("Health cannot")[0].count("Sending due task") > 3
            assert beat.stop() == 0


def test_a_beat_does_not_write_beside_deferred_transactions_of_sqlite(tmp_path):
    project = UserProject(tmp_path, "", {"orders/celery.py": EAGER_APP})
    project.copy_tables()
    with run_beat(project) as beat:
        beat.wait_for("Sending due task", count=20)
        listed = project.manage("concord", "beats").stdout

    assert ("running" in listed, "transaction_mode" in beat.output) == (False, True)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("vendor", ["sqlite", "mysql"])
def test_a_plain_beat_reports_on_other_databases(vendor, tmp_path, request):
    settings = "DATABASES['default']['OPTIONS'] = {'transaction_mode': 'IMMEDIATE'}"
    if vendor == "mysql":
        database = request.getfixturevalue("mariadb").create_database()
        settings = f"{DRIVER}DATABASES = {{'default': {database!r}}}\n"
        stores = {"redis": {"BACKEND": "redis", "LOCATION": os.environ["REDIS_URL"]}}
        settings += f"COORDINATION.update(STORES={stores!r}, DEFAULT='redis')"
    project = UserProject(tmp_path, settings, {"orders/celery.py": EAGER_APP})
    project.manage("migrate")
    with run_beat(project) as beat:
        beat.wait_for("Sending due task", count=20)
        listed = project.manage("concord", "beats").stdout

    assert "running" in listed
    assert "Health cannot" not in beat.output
    assert "celery.beat.PersistentScheduler" in listed
