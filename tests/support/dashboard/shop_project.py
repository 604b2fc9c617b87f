"""A running project that uses only plain `atomic()` over two databases, and tasks."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings

from tests.support.dashboard.project import create_project, serve
from tests.support.dashboard.users import Web
from tests.support.transactions.ledger import execute

SETTINGS = """
DATABASES["billing"] = {billing!r}
COORDINATION["ATOMIC_DATABASES"] = ["default", "billing"]
TASKS = {{"default": {{"BACKEND": "coordination.django_tasks.QueueBackend"}}}}
"""
TASKS = """
import os, time
from coordination import lock
from coordination.django_tasks import task_options
from coordination.django_tasks.framework import task

def hang():
    while not os.path.exists("released"):
        time.sleep(0.1)

@task
def sync_rates():
    hang()

@task_options(max_attempts=5)
@task
def send_receipt():
    raise ConnectionError("the mail server refused the connection")

@task
def rebuild_index():
    with lock("index"):
        hang()
"""
URLS = """
from uuid import uuid4
from django.contrib.auth.models import Group
from django.db import connections, transaction
from django.http import HttpResponse
from django.urls import path
from shop import tasks

def checkout(request, parent):
    with transaction.atomic(), connections["billing"].cursor() as cursor:
        Group.objects.create(name=uuid4().hex)
        cursor.execute("INSERT INTO shop_payment (parent) VALUES (%s)", [parent or None])
    return HttpResponse()

def enqueue(request, name):
    return HttpResponse(getattr(tasks, name).enqueue().id)

urlpatterns = [path("checkout/<int:parent>", checkout), path("enqueue/<name>", enqueue)]
"""
PAYMENTS = """CREATE TABLE shop_payment (
    id serial PRIMARY KEY, parent int REFERENCES shop_payment DEFERRABLE INITIALLY DEFERRED)"""


@contextmanager
def running_shop(folder: Path) -> Iterator[Web]:
    """Serve the project beside `concord run`. A checkout with an unknown parent fails to commit."""
    keys = ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT")
    billing = {key: settings.DATABASES["bank_a"][key] for key in keys}
    create_project(folder, "shop", SETTINGS.format(billing=billing))
    (folder / "shop/tasks.py").write_text(TASKS)
    (folder / "shop/urls.py").write_text(URLS)
    execute("bank_a", PAYMENTS)
    try:
        with serve(folder, "uvicorn") as web, _concord_run(web):
            yield web
    finally:
        execute("bank_a", "DROP TABLE shop_payment")


@contextmanager
def _concord_run(web: Web) -> Iterator[None]:
    with (web.folder / "run.log").open("w") as log:
        process = subprocess.Popen(
            [sys.executable, "manage.py", "concord", "run"],
            cwd=web.folder,
            env=web.environment,
            stdout=log,
            stderr=log,
        )
    try:
        yield
    finally:
        (web.folder / "released").touch()
        process.terminate()
        process.wait(timeout=60)
