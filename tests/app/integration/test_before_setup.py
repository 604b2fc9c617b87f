"""A project's celery.py is imported before `django.setup()`, and may use Concord's exports."""

import os
import secrets
import subprocess
import sys

import coordination
from coordination import django_tasks
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

EXPORTS = {
    name: package.__name__
    for package in (coordination, django_tasks)
    for name in package.__all__
    if name != "exceptions" and not hasattr(coordination.exceptions, name)
}
DECLARATIONS = {
    "Message": "Message(1)",
    "Postpone": "Postpone(1)",
    "Reject": "Reject('why')",
    "Saga": "class Step(Saga): name = 'saga'; external = False; action = step",
    "TCC": "class Step(TCC): name = 'tcc'; external = False; reserve = confirm = cancel = step",
    "barrier": "barrier('a', 2)",
    "counter": "counter('a'), counter('a', using='redis')",
    "distributed_atomic": "distributed_atomic('default')(work)",
    "election": "election('a')",
    "lock": "lock('a'), lock('a', using='redis')",
    "locked": "locked('a')(work), locked('a:{pk}', on_busy='retry')(awork)",
    "multilock": "multilock('a', 'b')",
    "once": "once(work), once(using='other')(work)",
    "optimistic": "optimistic('a', using='redis')",
    "participant": "participant('a')(step)",
    "semaphore": "semaphore('a', permits=2)",
    "distributed_transaction": "distributed_transaction('a')",
    "periodic": "periodic(every=60)",
    "task_options": "task_options(max_attempts=2)",
}
ONLY_IMPORTED = {
    "CommitRefused",
    "Context",
    "Grant",
    "TaskCancelled",
    "TaskDeadLettered",
    "TaskDiscarded",
    "TaskExpired",
    "TaskInterrupted",
    "aread_fence",
    "read_fence",
    "pause_schedule",
    "resume_schedule",
    "report_progress",
}
"""Types that Concord instantiates, and operations. A module imports them for its functions."""
NEEDS_MODELS = {
    "Delivery",
    "consumer",
    "fenced_value",
    "queue",
    "QueueBackend",
    "cancel",
    "enqueue_many",
    "get_progress",
    "retry",
    "run_now",
    "stop",
}
"""These are built on models, so no release has offered them before `django.setup()`."""

STORES = """
COORDINATION["STORES"] = {
    "db": {"BACKEND": "database"},
    "redis": {"BACKEND": "redis", "LOCATION": %r},
}
COORDINATION["DEFAULT"] = "db"
"""
# As in the usual celery.py, the imports come before the name of the settings.
PROGRAM = """
import os, django
{imports}
os.environ["DJANGO_SETTINGS_MODULE"] = "orders.settings"

def work(pk): ...
async def awork(pk): ...
def step(*args): ...

{declarations}
django.setup()
"""


def test_every_export_is_listed():
    assert sorted([*DECLARATIONS, *ONLY_IMPORTED, *NEEDS_MODELS]) == sorted(EXPORTS)


def test_each_export_works_before_setup(tmp_path):
    project = UserProject(tmp_path, STORES % os.environ["REDIS_URL"])
    imports = [
        f"from {EXPORTS[name]} import {name}" for name in EXPORTS if name not in NEEDS_MODELS
    ]
    program = PROGRAM.format(
        imports="\n".join(imports), declarations="\n".join(DECLARATIONS.values())
    )

    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path, env=project.environment, capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert done.returncode == 0, done.stderr


CELERY_APP = """
import os, sys
from celery import Celery
from celery.signals import worker_ready
from coordination import locked

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "orders.settings")
app = Celery("orders")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.task
@locked("order:{pk}", pass_as="grant")
def ship(pk, grant=None):
    print("shipped under", grant.name, file=sys.__stdout__, flush=True)

@worker_ready.connect
def send(**_):
    ship.delay(os.getpid())
"""


def test_worker_runs_a_locked_task_of_its_celery_module(tmp_path):
    settings = f"""{STORES % os.environ["REDIS_URL"]}
COORDINATION["DEFAULT"] = "redis"
CELERY_BROKER_URL = {os.environ["REDIS_URL"]!r}
CELERY_BROKER_TRANSPORT_OPTIONS = {{"global_keyprefix": {secrets.token_hex(4)!r}}}
"""
    files = {"orders/__init__.py": "from .celery import app", "orders/celery.py": CELERY_APP}
    project = UserProject(tmp_path, settings, files)
    command = [sys.executable, "-m", "celery", "-A", "orders", "worker", "--pool=solo"]
    command += ["--without-mingle", "--without-gossip"]

    with in_background(command, tmp_path, project.environment) as worker:
        until(lambda: "shipped under" in worker.output or worker.process.poll(), within_s=90)

        assert f"shipped under order:{worker.process.pid}" in worker.output
