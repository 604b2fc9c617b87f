"""A schedule or consumer that is not loaded is named by `concord run`, a check and health."""

import os
import secrets

from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

TASKS = 'TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}\n'
WRAPPERS = """
from coordination import consumer
from coordination.django_tasks import periodic
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

def nightly(function):
    return periodic("@daily")(task(function))

def handles(name):
    return consumer(name)
"""
SCHEDULE = "from common import nightly\n@nightly\ndef clean(): ...\n"
CONSUMER = "from common import handles\n@handles('mail')\ndef send(message): ...\n"
FILES = {
    "common.py": WRAPPERS,
    "orders/tasks/__init__.py": "from . import imported",
    "orders/tasks/imported.py": SCHEDULE,
    "orders/tasks/templates.py": SCHEDULE,
    "orders/jobs.py": SCHEDULE,
    "orders/tests.py": SCHEDULE,
    "orders/consumers.py": f"import a_missing_package\n{CONSUMER}",
}
SKIPPED = ["orders.consumers", "orders.jobs", "orders.tasks.templates"]
HEALTH = """
from coordination.health.api import read_health
problems = read_health(fresh=True).problems_and_symptoms
print(sorted(problem.subject for problem in problems if problem.cause == "module_skipped"))
"""


def create(folder, settings=""):
    (folder / "orders/tasks").mkdir(parents=True)
    return UserProject(folder, TASKS + settings, FILES)


def test_roles_list_the_skipped_modules(tmp_path):
    plan = create(tmp_path).manage("concord", "run", "--dry-run").stdout
    assert [line.split()[1] for line in plan.splitlines() if line.startswith("module")] == SKIPPED
    assert "a_missing_package" in plan


def test_check_and_health_name_them_without_heartbeats(tmp_path):
    project = create(tmp_path)
    assert project.manage("check", "--deploy").stderr.count("concord.W076") == len(SKIPPED)
    assert str(SKIPPED) in project.shell(HEALTH).stdout


def test_health_names_a_module_that_only_the_web_process_imports(tmp_path):
    stores = {
        "NODE": f"n{secrets.token_hex(4)}",
        "STORES": {"redis": os.environ["REDIS_URL"]},
        "DEFAULT": "redis",
    }
    project = create(tmp_path, f"COORDINATION = {stores!r}")
    project.copy_tables()
    assert "orders.tasks.templates" in project.manage("concord", "doctor").stdout
    with project.run("--only=sweep") as supervisor:
        supervisor.wait_for("The declarations in orders.jobs do not run")
        until(lambda: str(SKIPPED) in project.shell(f"import orders.jobs\n{HEALTH}").stdout)


def test_schedule_in_a_consumers_module_can_be_paused(tmp_path):
    project = UserProject(tmp_path, TASKS, {"common.py": WRAPPERS, "orders/consumers.py": SCHEDULE})
    project.copy_tables()
    pause = "import coordination.django_tasks as t\n"
    pause += "print(t.pause_schedule('orders.consumers.clean'))"
    assert project.shell(pause).stdout.strip() == "True"
