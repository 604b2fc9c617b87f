"""`concord run` in a user's project that has no celery.py."""

from contextlib import ExitStack

import pytest
from django.conf import settings as django_settings

from tests.support.databases import ALIASES
from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import UserProject
from tests.support.transactions import broker, ledger
from tests.support.waiting import until

POSTGRESQL = """
import environ
DATABASES = {
    alias: environ.Env().db_url(variable)
    for alias, variable in
    [("default", "DATABASE_URL"), ("bank_a", "BANK_A_URL"), ("bank_b", "BANK_B_URL")]
}
DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
COORDINATION = {"NODE": "orders", "FAILPOINTS": True, "CONTINUATIONS": ["orders.*"]}
"""
FILES = {"orders/participants.py": "import tests.support.transactions.ledger"}
KILLED_CALLER = """
import os, pathlib
from coordination import distributed_transaction
from orders.tasks import done

pathlib.Path("{failpoint}.arm").write_text('{{"action": "kill"}}')
with distributed_transaction("pay", deadline=300, {options}) as tx:
    {steps}
"""
TWO_DATABASES = 'tx.enlist("test.a.add", cents=-5); tx.enlist("test.b.add", cents=5)'
TASKS = """
import pathlib
from celery import shared_task

@shared_task
def done(result):
    pathlib.Path(result["code"]).touch()
"""
BY_NAME = """
from celery import current_app
result = current_app.send_task("coordination.counter.add", ("sold", 3))
print(result.get(timeout=80)["ok"])
"""


@pytest.fixture
def make_project(tmp_path, process_environment, ledgers):
    def make(settings=""):
        environment = process_environment | {"CONCORD_FAILPOINTS_DIR": str(tmp_path)}
        environment.pop("PYTHONPATH", None)  # the project sets its own
        files = FILES | {"orders/tasks.py": TASKS}
        return UserProject(tmp_path, POSTGRESQL + settings, files, environment)

    yield make
    broker.clear()


def kill_caller(project, *, failpoint="branch.vote.before", options="", steps=TWO_DATABASES):
    done = project.shell(KILLED_CALLER.format(failpoint=failpoint, options=options, steps=steps))
    assert done.returncode == -9, done.stderr


def outcomes():
    sql = "SELECT outcome FROM concord_transaction WHERE ended_at IS NOT NULL"
    return [outcome for (outcome,) in ledger.execute("default", sql)]


@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.timeout(240)
def test_without_a_broker_transactions_of_killed_callers_are_recovered(make_project):
    project = make_project()
    kill_caller(project)
    assert ledger.prepared("bank_a")
    assert ledger.prepared("bank_b")
    # The second step has not run yet, and must wait for the row lock of the first transaction.
    steps = 'tx.enlist("test.home.add", cents=1); tx.enlist("test.b.pay", cents=1)'
    kill_caller(project, options='protocol="saga"', steps=steps)

    with project.run() as running:
        until(lambda: outcomes() == ["committed"] * 2, "both are committed")
        assert running.stop() == 0, running.output

    assert [ledger.amount(using) for using in ALIASES] == [101, 95, 104]
    assert "unused roles: prepare, finish, call" in running.output
    assert "not started" not in running.output
    assert "Could not" not in running.output
    assert not project.tried_default_broker


@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.timeout(240)
def test_with_only_a_broker_url_workers_recover_call_back_and_answer(make_project):
    url = django_settings.CELERY_BROKER_URL
    project = make_project(f"CELERY_BROKER_URL = CELERY_RESULT_BACKEND = {url!r}")
    kill_caller(project, options="then=done.s()")

    with project.run("--except", "observe", "--concurrency", "1") as running:
        until((project.folder / "committed").exists, "the callback has run")
        until(lambda: outcomes() == ["committed"], "it is committed")
        assert project.shell(BY_NAME).stdout == "True\n", running.output
        family = running.descendants()
        assert running.stop() == 0, running.output

    assert_all_exit(family)
    assert [ledger.amount(using) for using in ALIASES] == [100, 95, 105]
    assert "restarting" not in running.output


@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.timeout(240)
def test_task_starts_only_its_own_worker_in_a_project_without_any(make_project):
    url = django_settings.CELERY_BROKER_URL
    pool = "DATABASES['default']['OPTIONS'] = {'pool': True}"
    project = make_project(f"CELERY_BROKER_URL = CELERY_RESULT_BACKEND = {url!r}\n{pool}")
    (project.folder / "orders/tasks.py").unlink()
    broker.clear()

    def pools():
        return [len(each.children()) for each in running.children() if each.children()]

    with project.run("--except=observe,sweep", "--concurrency=call=1") as running:
        running.wait_for("ready for tasks", count=3)
        assert pools() == []
        assert project.shell(BY_NAME).stdout == "True\n"
        assert pools() == [1]
        assert running.stop() == 0

    assert "do not share memory" not in running.output
    assert "exited" not in running.output


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_nothing_starts_until_the_tables_exist(make_project):
    ledger.execute("default", "ALTER TABLE concord_event RENAME TO elsewhere")
    with ExitStack() as stack:
        try:
            running = stack.enter_context(make_project().run("--only=sweep"))
            running.wait_for("Run manage.py migrate --database=default")
            assert not running.descendants()
        finally:
            ledger.execute("default", "ALTER TABLE elsewhere RENAME TO concord_event")
        running.wait_for("started sweep")
        assert running.stop() == 0, running.output


def test_children_get_the_settings_and_the_path_in_a_sqlite_project(tmp_path):
    other = "import sys\nfrom orders.settings import *\nprint('other settings', sys.argv[-1])"
    project = UserProject(tmp_path, files={"elsewhere/other.py": other})

    with project.run("--no-fork", "--settings=other", "--pythonpath", "elsewhere") as running:
        running.wait_for("sweep   | other settings sweep")
        assert running.stop() == 0, running.output

    assert running.output.count("| started ") == 1
