"""Without SIGNING, a real worker serves its own project in every way, and a stranger in none."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.security import own_calls_project
from tests.support.security.own_calls_project.calls import THROUGH_OWN_TASKS, WAYS
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.transactions import broker
from tests.support.waiting import until

SOURCE = Path(own_calls_project.__file__).parent
SETTINGS = """
import os
DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 60}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ["TEST_BROKER_URL"]
CELERY_ACCEPT_CONTENT = ["json", "pickle"]
"""
APP = """
from celery import Celery

app = Celery("orders")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
SEND = """
from orders import app, calls
calls.send_all(app, "own", calls.WAYS | calls.THROUGH_OWN_TASKS)
"""
READ = """
import json
from coordination.models import CounterRow, QueueRow

names = [*CounterRow.objects.filter(value=1).values_list("name", flat=True)]
names += QueueRow.objects.exclude(name__endswith=".dlq").values_list("name", flat=True)
print(json.dumps(names))
"""
VARIANTS = {
    "plain": "",
    "outbox": 'COORDINATION["CELERY_OUTBOX"] = True',
    "pickle": 'CELERY_TASK_SERIALIZER = "pickle"',
}


@pytest.fixture(autouse=True)
def empty_broker():
    broker.clear()
    yield
    broker.clear()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("variant", VARIANTS)
def test_worker_serves_only_its_own_project(variant, tmp_path, settings):
    files = {f"orders/{name}": (SOURCE / name).read_text() for name in ("tasks.py", "calls.py")}
    files |= {"orders/celery.py": APP, "orders/__init__.py": "from orders.celery import app"}
    environment = {"TEST_BROKER_URL": settings.CELERY_BROKER_URL, "C_FORCE_ROOT": "1"}
    project = UserProject(tmp_path, SETTINGS + VARIANTS[variant], files, environment)
    project.copy_tables()
    expected = {f"own {way}" for way in WAYS | THROUGH_OWN_TASKS}
    worker = [sys.executable, "-m", "celery", "--app", "orders", "worker", "--concurrency", "1"]
    worker += ["--without-gossip", "--without-mingle"]
    django = project.environment | {"DJANGO_SETTINGS_MODULE": "orders.settings"}

    with in_background(worker, tmp_path, django) as running:
        try:
            stranger = subprocess.run(
                [sys.executable, "-P", "orders/calls.py"],
                cwd=tmp_path, env=project.environment, capture_output=True, text=True, check=True,
            )  # fmt: skip
            sent = project.shell(SEND)
            assert sent.returncode == 0, sent.stderr
            changed = set()

            def has_served_all():
                changed.update(json.loads(project.shell(READ).stdout))
                return changed >= expected

            until(has_served_all, "the project's calls have run", within_s=90)
            running.wait_for("Rejected a message", len(WAYS) + 2)
        finally:
            running.stop()

    assert changed == expected
    assert json.loads(stranger.stdout)["code"] == "bad_signature"
    health = json.loads(project.manage("concord", "doctor", "--json").stdout)["health"]
    assert "calls_rejected" in [problem["cause"] for problem in health["problems"]]
