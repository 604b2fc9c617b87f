"""A project that uses PostgreSQL's features in production can be developed on SQLite."""

import json

import pytest

from tests.support.supervisor.projects import UserProject
from tests.support.waiting import pass_time, until

SETTINGS = """
import os
from django.db.backends.signals import connection_created

INSTALLED_APPS += [f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")]
INSTALLED_APPS += ["concord_dashboard"]
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "orders.urls"
TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
COORDINATION["ALERTS"] = {"EMAIL": ["on-call@example.com"]}
DATABASES["default"]["OPTIONS"] = {"transaction_mode": os.environ.get("TRANSACTION_MODE")}

def note(sql):
    with open("statements", "a") as statements:
        statements.write(" ".join(sql.split()) + "\\n")

def trace(connection, **_):
    connection.connection.set_trace_callback(note)

if "run" in sys.argv:
    connection_created.connect(trace)
"""
FILES = {
    "orders/urls.py": """
from django.urls import include, path
urlpatterns = [path("concord/", include("concord_dashboard.urls"))]
""",
    "orders/participants.py": """
from coordination import participant

@participant("stock.take", using="default")
def take(ctx):
    print("the participant ran")

@participant("stock.take_last", using="default", mode="last")
def take_last(ctx):
    print("the participant ran")
""",
    "orders/tasks.py": """
from coordination.django_tasks import periodic
from coordination.django_tasks.framework import task

@periodic(cron="0 0 29 2 *")
@task
def greet():
    print("the task ran")
""",
    "orders/consumers.py": """
from coordination import consumer

@consumer("emails", atomic=True)
def send(message):
    print("the consumer ran")
""",
    "orders/tests.py": """
from django.test import TestCase

class Unrelated(TestCase):
    def test_dashboard(self):
        for page in ("", "login/", "locks/"):
            self.assertContains(self.client.get(f"/concord/{page}"), "needs PostgreSQL")
        self.assertEqual(self.client.get("/concord/feed.json").status_code, 409)
""",
}
MISSING = ["concord.E003", "concord.E007", "concord.E190"]
PRODUCE = """
from coordination import queue
from orders.tasks import greet
greet.enqueue()
queue("emails").publish(1)
"""
TRANSACT = """
from coordination import CoordinationError, distributed_atomic, distributed_transaction

for block, name in [
    (distributed_transaction("buy"), "stock.take"),
    (distributed_transaction("buy"), "stock.take_last"),
    (distributed_atomic("default"), "stock.take"),
]:
    try:
        with block as tx:
            tx.enlist(name)
    except CoordinationError as error:
        print(error)
"""
AGE_SCHEDULE = """
from coordination.models import ScheduleRow
assert ScheduleRow.objects.update(confirmed_us=0)
"""
BACKENDS = """
from coordination.django_tasks import QueueBackend

class Backend(QueueBackend):
    pass

class Other(QueueBackend.__base__):
    def enqueue(self, task, args, kwargs):
        pass
"""
WRITES = ("BEGIN IMMEDIATE", "INSERT", "UPDATE", "DELETE")


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    project = UserProject(tmp_path_factory.mktemp("laptop"), SETTINGS, FILES)
    migrated = project.manage("migrate")
    assert migrated.returncode == 0, migrated.stderr
    assert all(check_id in migrated.stderr for check_id in MISSING)
    return project


def test_missing_capabilities_are_errors_for_a_deployment(project):
    checked = project.manage("check", "--deploy")

    errors, _, _ = checked.stderr.partition("WARNINGS:")
    assert checked.returncode == 1
    assert all(check_id in errors for check_id in MISSING)


def test_missing_capabilities_are_errors_for_the_doctor(project):
    doctor = project.manage("concord", "doctor", "--json")

    messages = json.loads(doctor.stdout)["messages"]
    assert sorted(message["id"] for message in messages if message["level"] == "error") == MISSING
    assert doctor.returncode == 1


def test_projects_tests_run_and_the_dashboard_says_what_it_needs(project):
    tested = project.manage("test", "orders")

    assert tested.returncode == 0, tested.stderr
    assert "Ran 1 test" in tested.stderr


def test_transactions_are_refused_at_the_call(project):
    called = project.shell(TRANSACT)

    errors = called.stdout.splitlines()
    assert len(errors) == 3, called.stderr
    assert all("PostgreSQL" in error for error in errors), errors


def test_check_names_the_transaction_mode_until_it_is_set(project, monkeypatch):
    assert "'transaction_mode': 'IMMEDIATE'" in project.manage("check").stderr

    monkeypatch.setitem(project.environment, "TRANSACTION_MODE", "immediate")
    assert "W162" not in project.manage("check").stderr


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("backend", "warns"), [("orders.backends.Backend", True), ("orders.backends.Other", False)]
)
def test_transaction_mode_is_checked_for_a_subclass_of_the_task_backend(tmp_path, backend, warns):
    settings = f"TASKS = {{'default': {{'BACKEND': {backend!r}}}}}"
    project = UserProject(tmp_path, settings, {"orders/backends.py": BACKENDS})

    checked = project.manage("check")

    assert checked.returncode == 0, checked.stderr
    assert ("concord.W162" in checked.stderr) == warns


def test_workers_run_and_write_nothing_while_idle(project):
    log = project.folder / "statements"
    assert project.shell(PRODUCE).returncode == 0
    with project.run() as supervisor:
        supervisor.wait_for("the task ran")
        supervisor.wait_for("the consumer ran")
        until(lambda: 'INTO "concord_schedule"' in log.read_text())
        assert supervisor.stop() == 0
    assert project.shell(AGE_SCHEDULE).returncode == 0
    log.write_text("")

    # Each loop makes its first pass at the start, however long its interval is.
    with project.run() as supervisor:
        for table in ("concord_queue_message", "concord_schedule", "concord_inbox"):
            until(lambda table=table: table in log.read_text(), f"a read of {table}")
        pass_time(1)
        assert supervisor.stop() == 0

    assert [sql for sql in log.read_text().splitlines() if sql.startswith(WRITES)] == []
    assert "Traceback" not in supervisor.output
