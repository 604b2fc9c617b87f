"""Every primitive and every role of `concord run` works under an APM agent."""

import sys

import pytest

from tests.support.setups.launching import PACKAGE, TIMEOUT_S, migrated_database
from tests.support.supervisor.projects import in_background

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)

START_AGENT = "from tests.support.connections import apm_agent; apm_agent.install()"
POOL = {"pool": {"min_size": 1, "max_size": 8, "timeout": 20}}


@pytest.fixture(autouse=True)
def _agent_in_each_process(project):
    (project.folder / "sitecustomize.py").write_text(START_AGENT)


@pytest.fixture(params=[{}, POOL], ids=["direct", "pool"])
def two_databases(request, project, migrated):
    with migrated_database() as bank:
        project.database["OPTIONS"] = request.param
        project.settings["DATABASES"]["bank"] = bank | {"OPTIONS": request.param}
        project.settings["COORDINATION"]["ATOMIC_DATABASES"] = ["default", "bank"]
        yield


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("two_databases")
def test_every_primitive(project):
    project.passes("plain")


def test_every_primitive_on_sqlite(project):
    project.settings["DATABASES"]["default"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(project.folder / "db.sqlite3"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }

    project.passes("plain")


@pytest.mark.cases(ci=1)
@pytest.mark.usefixtures("two_databases")
def test_every_role(project):
    project.settings["INSTALLED_APPS"].append(f"{PACKAGE}.traced")
    project.settings["COORDINATION"]["PARTICIPANTS"] = {"remote.*": "setup"}
    project.settings["CELERY_WORKER_CONCURRENCY"] = 1
    project.passes("migrate_with_bank")
    command = [sys.executable, "-m", "django", "concord", "run"]

    with in_background(command, project.folder, project.environment()) as supervisor:
        project.passes("every_role")
        output = supervisor.output
        assert supervisor.stop() == 0

    for sign_of_failure in ("not started", "unused roles", "exited", "Traceback"):
        assert sign_of_failure not in output, output
