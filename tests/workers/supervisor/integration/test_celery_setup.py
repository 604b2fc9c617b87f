"""The Celery app, routes and connections that a project gets without configuring them."""

import os
import re
import sys
from pathlib import Path

import pytest
from celery import Celery, current_app

from coordination.base.celery_api import default_routes
from tests.support.dashboard.workers import forget_workers, known
from tests.support.databases import ALIASES
from tests.support.supervisor.projects import ROOT, UserProject, in_background
from tests.support.transactions import broker
from tests.support.waiting import until

GET = "coordination.counter.get"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("options", "task", "queue"),
    [
        ({}, GET, "bank.call"),
        ({}, "coordination.transaction.vote", "bank.decide"),
        ({}, "shop.mail", "celery"),
        ({"task_routes": {"shop.*": "mail"}}, GET, "bank.call"),
        ({"task_routes": {"shop.*": "mail"}}, "shop.mail", "mail"),
        ({"task_routes": {"*": "all"}}, GET, "all"),
        ({"task_create_missing_queues": False}, GET, "celery"),
    ],
)
def test_concords_routes_come_after_the_projects_even_if_those_are_set_later(options, task, queue):
    with Celery("shop", broker="memory://", set_as_current=False, fixups=[]) as app:
        default_routes.install(app)
        app.conf.update(options)

        assert app.amqp.router.route({}, task)["queue"].name == queue
        assert app.conf.task_routes == options.get("task_routes")


LATE_APP = """
from concurrent.futures import ThreadPoolExecutor
from celery import Celery, current_app

def show():
    conf, route = current_app.conf, current_app.amqp.router.route({}, "coordination.lock.info")
    print(conf.broker_url, conf.broker_connection_timeout, route["queue"].name)
    print(sorted(conf.broker_transport_options.items())[-2:])

show()
Celery("client", broker="memory://other", set_as_current=False)
Celery("orders", broker="memory://own")
ThreadPoolExecutor().submit(show).result()
"""


def test_concords_app_keeps_the_projects_settings_and_yields_to_an_app_created_later(tmp_path):
    settings = """
CELERY_BROKER_URL = "redis://127.0.0.1:1/0"
CELERY_BROKER_CONNECTION_TIMEOUT = 9
CELERY_BROKER_TRANSPORT_OPTIONS = {"socket_timeout": 3}
"""
    done = UserProject(tmp_path, settings).shell(LATE_APP)

    assert done.stdout.splitlines() == [
        "redis://127.0.0.1:1/0 9 orders.call",
        "[('socket_keepalive', True), ('socket_timeout', 3)]",
        "memory://own 4 orders.call",
        "[]",
    ], done.stderr


def test_celery_module_is_found_although_the_project_does_not_import_it(tmp_path):
    module = "from celery import Celery\napp = Celery('orders', broker='memory://')"
    project = UserProject(tmp_path, files={"orders/celery.py": module})

    done = project.manage("concord", "run", "--dry-run")

    assert "(queues: orders.call; concurrency 2)" in done.stdout, done.stderr
    assert "Your own tasks need your own worker" in done.stdout


def two_apps(*, first: dict[str, object], created_in: str) -> dict[str, str]:
    """Return the files of a project with a Celery app for workers and another for its tasks."""
    apps = f"""
from celery import Celery
workers = Celery("workers", **{first!r})
app = Celery("tasks", broker="memory://tasks")
"""
    return {f"orders/{created_in}.py": apps}


APP_OF_A_THREAD = """
from concurrent.futures import ThreadPoolExecutor
import orders.{module}
from celery import current_app
from coordination.base.celery_api import application

print(*ThreadPoolExecutor().submit(lambda: (application.has_broker(), current_app.main)).result())
"""


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("module", ["models", "wsgi"])
@pytest.mark.parametrize(
    ("first", "expected"),
    [
        ({}, "True tasks"),
        ({"broker": "memory://workers"}, "True workers"),
        ({"task_always_eager": True}, "False workers"),
    ],
)
def test_first_app_stays_the_default_only_if_it_can_run_tasks(
    tmp_path: Path, module: str, first: dict[str, object], expected: str
) -> None:
    project = UserProject(tmp_path, files=two_apps(first=first, created_in=module))

    done = project.shell(APP_OF_A_THREAD.format(module=module))

    assert done.stdout == f"{expected}\n", done.stderr


SAVED_TASKS = """
from django.db import connection, transaction
from orders.models import app

with transaction.atomic(), connection.cursor() as cursor:
    app.send_task("orders.mail")
with connection.cursor() as cursor:
    print(cursor.execute("SELECT task FROM concord_celery_message").fetchall())
"""


def test_outbox_and_doctor_use_the_second_app_if_the_first_has_no_broker(tmp_path: Path) -> None:
    settings = "COORDINATION['CELERY_OUTBOX'] = True"
    project = UserProject(tmp_path, settings, two_apps(first={}, created_in="models"))
    project.copy_tables()

    sent = project.shell(SAVED_TASKS)
    doctor = project.manage("concord", "doctor")

    assert sent.stdout == "[('orders.mail',)]\n", sent.stderr
    assert re.search(r"good +broker +memory://.*tasks", doctor.stdout), doctor.stderr
    assert not project.tried_default_broker


def test_doctor_does_not_try_celerys_default_broker_for_an_eager_app(tmp_path: Path) -> None:
    module = "from celery import Celery\napp = Celery('orders', task_always_eager=True)"
    settings = "COORDINATION['CELERY_OUTBOX'] = True"
    project = UserProject(tmp_path, settings, {"orders/celery.py": module})

    doctor = project.manage("concord", "doctor")

    assert "database default" in doctor.stdout, doctor.stderr
    assert not project.tried_default_broker


NO_BROKER = """
from celery import signature
from coordination import InvalidArgument
from coordination.base.celery_api import backlog, signatures
from coordination.transactions.core.types import Phase
from coordination.transactions.messaging import dispatch

assert backlog.backlog(["orders.prepare"]) is None
assert not dispatch.send(Phase.FINISH, {"gid": [1]}, node="orders")
assert not dispatch.send_signature(dict(signature("orders.mail")))
try:
    signatures.to_payload(signature("orders.mail"), what="then")
except InvalidArgument as error:
    print(error)
"""


def test_without_a_broker_nothing_is_sent_and_callbacks_are_refused(tmp_path):
    project = UserProject(tmp_path)

    done = project.shell(NO_BROKER)

    assert "Set CELERY_BROKER_URL" in done.stdout, done.stderr
    assert not project.tried_default_broker


SESSIONS = """
import json

from celery import shared_task
from django.db import connection
from coordination.workers.celery import connection_reuse

connection_reuse.IDLE_MAX_S = 600

def report(fail=False, signed=None):
    if signed:  # a call of Concord's tasks carries its arguments in its signature
        (fail,) = json.loads(signed["text"])["arguments"]["args"]
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        with open("sessions", "a") as file:
            print(*cursor.fetchone(), file=file)
        if fail:
            cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")

shared_task(name="coordination.test")(report)
shared_task(name="shop.test")(report)
"""


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_plain_celery_worker_serves_concords_tasks_and_reuses_connections_only_for_them(
    tmp_path, process_environment
):
    (tmp_path / "session_tasks.py").write_text(SESSIONS)
    environment = process_environment | {"PYTHONPATH": os.pathsep.join([str(ROOT), str(tmp_path)])}
    environment["CONN_MAX_AGE"] = "0"  # Django's default; Celery 5.5.0 keeps younger connections
    command = [sys.executable, "-m", "celery", "--app=config", "worker", "--concurrency=1"]
    command += ["--include=session_tasks"]
    sessions = tmp_path / "sessions"
    sessions.touch()
    ours, theirs = "coordination.test", "shop.test"
    calls = [(ours, False), (ours, True), (ours, False), (theirs, False), (ours, False)]
    broker.clear()
    forget_workers()

    with in_background(command, tmp_path, environment) as worker:
        for count, (name, fail) in enumerate(calls, start=1):
            current_app.send_task(name, (fail,), ignore_result=True)
            until(lambda n=count: sessions.read_text().count("\n") == n, name)
        (heartbeat,) = known().read()
        worker.stop()

    first, *others = sessions.read_text().split()
    assert first == others[0]
    assert len(set(others)) == 4
    assert heartbeat.name.endswith(f":{worker.process.pid}")
    assert set(heartbeat.report.queues) == {"celery", "bank.call"}
