"""A worker of 0.7.0 knows no final steps or failure handlers, and the sweeper makes up for it."""

import json
import os
import secrets
import sys
from contextlib import ExitStack

import psycopg
import pytest

from tests.released import extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.environment import lacks
from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.setups.launching import TASKS_APPS
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SETTINGS = """
INSTALLED_APPS += {apps!r}
DATABASES = dict(default={database!r})
COORDINATION["STORES"] = dict(database=dict(BACKEND="database"), redis={redis!r})
COORDINATION["DEFAULT"] = "database"
OPTIONS = dict(USING={store!r}, POOL="processes", MAX_ATTEMPTS=2, BACKOFF=0.01)
TASKS = dict(default=dict(BACKEND="coordination.django_tasks.QueueBackend", OPTIONS=OPTIONS))
"""
TASKS = """
import json, os, time
from coordination import django_tasks
from coordination.django_tasks.framework import task

def log(*words):
    with open("log.jsonl", "a") as file:
        file.write(json.dumps(words) + "\\n")

@task
def finish(name, succeeded, failed):
    log("finished", name, succeeded, failed)

@task
def report(result_id):
    log("reported", *part.get_result(result_id).args)

IS_NEW = hasattr(django_tasks, "enqueue_many")

@django_tasks.task_options(**(dict(on_failure=report, expires=600) if IS_NEW else {}))
@task
def part(name, ending):
    if ending == "raise":
        raise ValueError
    if ending == "die":
        os._exit(1)
    time.sleep(0.05)
"""
ENQUEUE = """
from coordination.django_tasks import enqueue_many
from orders.tasks import finish, part

for name in {names!r}:
    calls = [(name, ending) for ending in ("return", "raise", "return", "die", "return")]
    enqueue_many(part, calls, then=finish, then_kwargs=dict(name=name))
"""
WORKER = ("run-tasks", "--concurrency=2")
OPEN_TASKS = "SELECT count(*) FROM concord_task WHERE finished_at IS NULL"


def expected(names):
    lines = [["finished", name, 3, 2] for name in names]
    lines += [["reported", name, ending] for name in names for ending in ("raise", "die")]
    return sorted(lines)


@pytest.mark.sample(1)
@pytest.mark.parametrize("store", ["database", "redis"])
def test_no_follow_up_is_lost_beside_a_released_worker(tmp_path, tmp_path_factory, store):
    if not is_in_history("0.7.0"):
        pytest.skip(lacks("the upgrade needs git's history"))
    release = extract("0.7.0", tmp_path_factory.mktemp("release"), "coordination")
    url = os.environ["DATABASE_URL"]
    name = f"mixed_{secrets.token_hex(4)}"
    redis = {"LOCATION": os.environ["REDIS_URL"], "PREFIX": name}
    log = tmp_path / "log.jsonl"
    log.touch()

    def logged():
        return sorted(map(json.loads, log.read_text().split("\n")[:-1]))

    def start(python, *arguments, **environment):
        folder = tmp_path_factory.mktemp("process")
        (folder / log.name).symlink_to(log)
        command = [python, tmp_path / "manage.py", "concord", *arguments]
        return stack.enter_context(
            in_background(command, folder, project.environment | environment)
        )

    def enqueue(names):
        done = project.shell(ENQUEUE.format(names=names))
        assert done.returncode == 0, done.stderr

    def wait_until_idle():
        until(lambda: session.execute(OPEN_TASKS).fetchone() == (0,))

    with ExitStack() as stack:
        database = stack.enter_context(scratch_database(url, name, migrated_template()))
        session = stack.enter_context(psycopg.connect(url, dbname=name, autocommit=True))
        settings = SETTINGS.format(apps=TASKS_APPS, database=database, redis=redis, store=store)
        project = UserProject(tmp_path, settings, {"orders/tasks.py": TASKS})
        processes = [start(RELEASED_PYTHON, *WORKER, PYTHONPATH=str(release))]
        enqueue(["alone"])
        wait_until_idle()
        assert logged() == []

        processes.append(start(sys.executable, "sweep"))
        until(lambda: logged() == expected(["alone"]))

        processes.append(start(sys.executable, *WORKER))
        names = [f"beside {number}" for number in range(6)]
        enqueue(names)
        until(lambda: logged() == expected(["alone", *names]))
        wait_until_idle()

        assert [process.stop() for process in processes] == [0, 0, 0]
        assert logged() == expected(["alone", *names])
