"""The manual's SQL keeps a copy of the database from resuming production's work."""

import os
import re
import secrets

import psycopg
import pytest

from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.setups.launching import TASKS_APPS
from tests.support.supervisor.projects import ROOT, UserProject
from tests.support.waiting import until

TASKS = """
from pathlib import Path
from coordination.django_tasks import periodic, task_options
from coordination.django_tasks.framework import task

@task
def mail(name):
    Path(f"{name}.ran").touch()

@task
def finish(succeeded, failed):
    Path("final-step.ran").touch()

@task
def report(result_id):
    Path("handler.ran").touch()

@task_options(on_failure=report)
@task
def export(): ...

@periodic(every=1)
@task
def bill():
    Path("schedule.ran").touch()
"""
CONSUMERS = """
from pathlib import Path
from coordination import consumer

@consumer("mail")
def send(message):
    Path(f"{message.body}.ran").touch()

@consumer("relayed", using="redis")
def relay(message):
    Path(f"{message.body}.ran").touch()
"""
PARTICIPANTS = """
import os
from pathlib import Path
from coordination import Saga

class Pay(Saga):
    name = "pay"
    external = False

    def action(self, ctx, crash):
        if crash and "IS_PRODUCTION" in os.environ:
            os._exit(0)
        if crash:
            Path("saga.ran").touch()

    def compensate(self, ctx, crash):
        Path("saga.ran").touch()
"""
PRODUCTION = """
import os
from django.core.management import call_command
from django.db import connection, transaction
from django.utils import timezone
from coordination import distributed_transaction, queue
from coordination.django_tasks import enqueue_many
from coordination.models import TaskRow
from orders.tasks import export, finish, mail

os.environ["IS_PRODUCTION"] = "1"
call_command("concord", "sweep", "--once")
mail.enqueue("task")
(part,) = enqueue_many(export, [()], then=finish)
TaskRow.objects.filter(pk=part.id).update(status="FAILED", finished_at=timezone.now())
queue("mail").publish("message")
call_command("concord", "observe", "--once")
with transaction.atomic():
    queue("relayed", using="redis").publish("outbox")
    connection.run_on_commit.clear()
with distributed_transaction("order", protocol="saga", deadline=600) as tx:
    tx.enlist("pay", crash=False)
    tx.enlist("pay", crash=True)
"""
A_DAY_LATER = """
UPDATE concord_transaction SET deadline_at = now(), next_at = now();
UPDATE concord_task_group SET check_at = now();
UPDATE concord_outbox SET created_at = created_at - interval '1 day'"""
STAGING = """
from django.core.management import call_command
from coordination import queue
from orders.tasks import mail

call_command("concord", "sweep", "--once")
mail.enqueue("new-task")
queue("mail").publish("new-message")
queue("relayed", using="redis").publish("new-relayed")
call_command("concord", "observe", "--once")
"""
OLD_WORK = {"task", "message", "outbox", "schedule", "saga", "final-step", "handler"}
NEW_WORK = {"new-task", "new-message", "new-relayed"}


def make_project(folder, database):
    """Keep the same NODE in both projects, so that only the SQL can stop the work."""
    redis = {"LOCATION": os.environ["REDIS_URL"], "PREFIX": secrets.token_hex(4)}
    settings = f"""
INSTALLED_APPS += {TASKS_APPS!r}
DATABASES = dict(default={database!r})
TASKS = dict(default=dict(BACKEND="coordination.django_tasks.QueueBackend"))
COORDINATION["STORES"] = dict(database=dict(BACKEND="database"), redis={redis!r})
COORDINATION["DEFAULT"] = "database"
"""
    modules = {"tasks": TASKS, "consumers": CONSUMERS, "participants": PARTICIPANTS}
    files = {f"orders/{name}.py": text for name, text in modules.items()}
    return UserProject(folder, settings, files)


@pytest.mark.parametrize("follows_recipe", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_copy_resumes_old_work_only_without_the_recipe(tmp_path, follows_recipe):
    def ran():
        return {path.stem for path in tmp_path.glob("*.ran")}

    page = (ROOT / "docs/operations/staging-copies.md").read_text()
    (recipe,) = re.findall(r"```sql\n(.*?)```", page, re.DOTALL)
    expected = NEW_WORK if follows_recipe else NEW_WORK | OLD_WORK
    url = os.environ["DATABASE_URL"]
    name = f"production_{secrets.token_hex(4)}"
    with scratch_database(url, name, migrated_template()) as production:
        done = make_project(tmp_path, production).shell(PRODUCTION)
        assert done.returncode == 0, done.stderr
        with (
            scratch_database(url, f"{name}_copy", name) as copy,
            psycopg.connect(url, dbname=copy["NAME"], autocommit=True) as session,
        ):
            session.execute(A_DAY_LATER)
            if follows_recipe:
                session.execute(recipe)
            project = make_project(tmp_path, copy)
            done = project.shell(STAGING)
            assert done.returncode == 0, done.stderr
            with project.run("--except=observe") as supervisor:
                until(lambda: ran() >= expected)
                assert supervisor.stop() == 0

            assert ran() == expected
            violations = session.execute("SELECT sentence FROM concord_violation").fetchall()
            is_deleted_saga = ["no row for the transaction" in text for (text,) in violations]
            assert is_deleted_saga == ([True] if follows_recipe else [])
