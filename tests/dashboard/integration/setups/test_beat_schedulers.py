"""The pages follow a real beat whose entries are in django-celery-beat's tables or in RedBeat."""

import os
import secrets
import sys

import pytest
from django.db import connection

from coordination.workers.beat_reports.repository import read_beats
from tests.support.beat_records import age_records
from tests.support.databases import ALIASES
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]

# The entry lacks its task's argument, so each send fails, until the test creates the file `remove`.
APP = """
import pathlib, threading, time
from celery import Celery, signals

app = Celery("orders", broker="memory://")
app.conf.update(beat_max_loop_interval=0.1, result_expires=None, **{options!r})

@app.task(name="orders.ship")
def ship(order):
    pass

@signals.beat_init.connect
def edit_schedule(**_):
{create}
    def remove():
        while not pathlib.Path("remove").exists():
            time.sleep(0.05)
        entry.delete()
    threading.Thread(target=remove, daemon=True).start()
"""
CREATE_TABLES = """
from django.core.management import call_command
from django_celery_beat.models import IntervalSchedule, PeriodicTask
call_command("migrate", "django_celery_beat")
often = IntervalSchedule.objects.create(every=200_000, period="microseconds")
PeriodicTask.objects.create(name="shipping", task="orders.ship", interval=often)
"""
DATABASE_ENTRY = """
    from django_celery_beat.models import PeriodicTask
    entry = PeriodicTask.objects.get()
"""
REDIS_ENTRY = """
    from celery.schedules import schedule
    from redbeat import RedBeatSchedulerEntry
    entry = RedBeatSchedulerEntry("shipping", "orders.ship", schedule(0.2), app=app).save()
"""
SCHEDULERS = {
    "django_celery_beat": ("django_celery_beat.schedulers.DatabaseScheduler", DATABASE_ENTRY),
    "redbeat": ("redbeat.schedulers.RedBeatScheduler", REDIS_ENTRY),
}
FREQUENT_REPORTS = (
    "from coordination.workers.beat_reports import reporter\nreporter.REPORT_MS = 200"
)


def start_beat(package, folder):
    """Run a beat that reports to the test's database."""
    scheduler, create = SCHEDULERS[package]
    keys = ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")
    records = {key: connection.settings_dict[key] for key in keys}
    settings = f"DATABASES['records'] = {records!r}\n"
    settings += "COORDINATION = {'NODE': 'bank', 'TRANSACTIONS': {'USING': 'records'}}\n"
    if package == "django_celery_beat":
        settings += "INSTALLED_APPS.append('django_celery_beat')"
    options = {
        "redbeat_redis_url": os.environ["REDIS_URL"],
        "redbeat_key_prefix": f"redbeat-{secrets.token_hex(4)}:",
        "redbeat_lock_timeout": 600,
    }
    files = {
        "orders/celery.py": APP.format(options=options, create=create),
        "orders/models.py": FREQUENT_REPORTS,
    }
    project = UserProject(folder, settings, files)
    if package == "django_celery_beat":
        done = project.shell(CREATE_TABLES)
        assert done.returncode == 0, done.stderr
    environment = project.environment | {"DJANGO_SETTINGS_MODULE": "orders.settings"}
    environment.pop("CELERY_BROKER_URL", None)
    command = [sys.executable, "-m", "celery", "--app=orders.celery", "beat", "-S", scheduler]
    return in_background(command, folder, environment)


def has_failed_twice():
    failures = [each for beat in read_beats() for each in beat.failures.values()]
    return any(each.first_ago_ms > each.last_ago_ms + 100 for each in failures)


@pytest.mark.parametrize("package", SCHEDULERS)
def test_a_beat_fails_until_its_entry_is_deleted_and_is_missed_once_killed(ada, package, tmp_path):
    pytest.importorskip(package)

    def state():
        return ada.open("/workers/beats/").text(".beat .st")

    with start_beat(package, tmp_path):
        until(has_failed_twice, within_s=60)
        age_records(40)
        beats = ada.open("/workers/beats/")
        assert (beats.text(".beat .st"), beats.colours(".beat .st")) == ("Failing", ["bad"])
        assert beats.text("[data-failing]").startswith("shipping TypeError")
        assert SCHEDULERS[package][0] in beats.text()
        assert "shipping" in ada.open("/").text("[data-cause=celery_beat_failing]")

        (tmp_path / "remove").touch()
        until(lambda: state() == "Running")
        assert ada.open("/").causes == []

    age_records(100)
    assert state() == "Stopped"
    assert f"tasks that {package} schedules" in ada.open("/").text("[data-cause$=beat_stopped]")
    dismissed = ada.open("/workers/beats/").submit("dialog[id^=beat-]")
    assert (dismissed.message[0], dismissed.texts(".beat")) == ("ok", [])
    assert ada.open("/").causes == []
