"""Queues, tasks and a counter under random calls, rollbacks, old snapshots, kills and crashes.

Exactly the committed messages arrive, none early and each group in order. Bounds and counts are
exact. A cancelled task never runs, and any other takes effect once. A task keeps to its own limit
and `retry_on`, and does not start after a stop. A unique task sees every committed change.

With the settings of the guide "From Celery or RQ", each task's record agrees with its effects after
kills, deploys, stops and timeouts. Each group's final step and each failure's handler is enqueued
exactly once, also after cancels, retries, purges and expiries.

`--randomly-seed` seeds the choices of each thread, but does not fix how the threads interleave.
"""

import os
import secrets
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest

from config.servers import Servers
from config.servers.errors import ServerError
from tests.support.connections.plain_postgresql import PlainServer
from tests.support.process_trees import kill_tree
from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(1200)

APPS = """
import django

INSTALLED_APPS += ["tests.support.random_workload"]
INSTALLED_APPS += ["django_tasks"] if django.VERSION < (6, 0) else []
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
"""
SETTINGS = """
COORDINATION["TRANSACTIONS"] = {"DEADLINE": 4}
TASKS = {
    "default": {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": ["default", "plain"],
        "OPTIONS": {
            "VISIBILITY": 3,
            "BACKOFF": 0.1,
            "QUEUES": {
                "default": {"ATOMIC": True, "MAX_ATTEMPTS": 50},
                "plain": {"MAX_ATTEMPTS": 2},
            },
        },
    }
}
"""
GUIDE_SETTINGS = """
TASKS = {
    "default": {
        "BACKEND": "coordination.django_tasks.QueueBackend",
        "QUEUES": ["default", "atomic", "parts"],
        "OPTIONS": {"VISIBILITY": 3, "BACKOFF": 0.1, "QUEUES": {"atomic": {"ATOMIC": True}}, **%r},
    }
}
DATABASES = {"default": %r}
"""
GUIDE_OPTIONS = {
    "early-ack": {"MAX_ATTEMPTS": 1},
    "acks-late": {"MAX_ATTEMPTS": 5, "RETRY_ON": []},
}
WORKER = ("concord", "run-tasks", "--concurrency", "4")
OLD_SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
#: The work that must commit in each round, so that a slow machine tests as much as a fast one.
ROUND = Counter(published=200, ran=20, paired=10, added=10, cancelled=3, retried=1)
ROUND += Counter(joined=5, stopped=4, hasty=1, patient=1, choosy=1)


@pytest.fixture
def bank():
    name = f"bank_{secrets.token_hex(4)}"
    with scratch_database(os.environ["DATABASE_URL"], name, migrated_template()) as database:
        yield database


@pytest.fixture
def own_servers():
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            patch.delenv("DATABASE_URL")
            servers = stack.enter_context(Servers("postgresql"))
        yield servers


def create_project(folder, url, bank):
    address = psycopg.conninfo.conninfo_to_dict(url)
    address["name"] = address.pop("dbname")
    default = bank | {key.upper(): value for key, value in address.items()}
    databases = {"default": default, "bank": bank}
    project = UserProject(folder, f"{APPS}{SETTINGS}DATABASES = {databases!r}")
    for alias in databases:
        migration = project.manage("migrate", "--run-syncdb", "--database", alias)
        assert migration.returncode == 0, migration.stderr
    return project


@contextmanager
def running(project, *arguments):
    command = [sys.executable, "manage.py", *arguments]
    with subprocess.Popen(command, cwd=project.folder, env=project.environment) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                kill_tree(process.pid)


def crash(servers):
    """Stop PostgreSQL without a checkpoint, and wait until it has recovered."""
    pid = servers.pid("postgresql")
    os.kill(pid, signal.SIGQUIT)
    until(lambda: servers.pid("postgresql") != pid, retry_on=ServerError)
    servers.await_ready("postgresql")


def kill_at_next_start(worker, starts):
    until(starts.exists)
    size = starts.stat().st_size
    until(lambda: starts.stat().st_size > size)
    worker.kill()


def wait_for_round(url, processes):
    with psycopg.connect(url, autocommit=True) as session:

        def committed():
            assert [process.args for process in processes if process.poll() is not None] == []
            query = "SELECT kind, count(*) FROM random_workload_fact GROUP BY kind"
            return Counter(dict(session.execute(query).fetchall()))

        goal = committed() + ROUND
        until(lambda: committed() >= goal, within_s=240)


@pytest.mark.soak
@pytest.mark.parametrize("max_prepared", [0, 50], ids=["holds", "prepared"])
def test_exactly_the_committed_work_is_done(request, tmp_path, bank, own_servers, max_prepared):
    server = PlainServer(own_servers)
    server.set_max_prepared(max_prepared)
    project = create_project(tmp_path, server.url, bank)
    seed = request.config.getoption("randomly_seed", 0)
    code = f"from tests.support.random_workload.workload import run; run({seed})"

    with (
        running(project, "concord", "sweep") as sweeper,
        running(project, "shell", "--no-imports", "-c", code) as workload,
        ExitStack() as stack,
    ):
        worker = stack.enter_context(running(project, *WORKER))
        for number, statement in enumerate((OLD_SNAPSHOT, "VACUUM FREEZE", OLD_SNAPSHOT)):
            if number:
                crash(own_servers)
            session = stack.enter_context(closing(psycopg.connect(server.url, autocommit=True)))
            session.execute(statement)
            wait_for_round(server.url, (worker, sweeper, workload))
            kill_at_next_start(worker, tmp_path / "starts.jsonl")
            worker = stack.enter_context(running(project, *WORKER))
        (tmp_path / "stop").touch()

        assert workload.wait(300) == 0, f"seed {seed}: the captured stderr names the differences"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("acks", GUIDE_OPTIONS)
@pytest.mark.parametrize(
    ("pool", "rounds"),
    [
        ("processes", 1),
        pytest.param("processes", 8, marks=pytest.mark.soak),
        pytest.param("threads", 8, marks=pytest.mark.soak),
    ],
)
def test_records_agree_with_effects_under_the_guides_settings(
    request, tmp_path, bank, acks, pool, rounds
):
    options = {**GUIDE_OPTIONS[acks], "POOL": pool}
    project = UserProject(tmp_path, APPS + GUIDE_SETTINGS % (options, bank))
    migration = project.manage("migrate", "--run-syncdb")
    assert migration.returncode == 0, migration.stderr
    seed = request.config.getoption("randomly_seed", 0)
    code = (
        "from tests.support.random_workload.ported_workload import run; "
        f"run({seed}, rounds={rounds}, skips_heartbeat_timeout={rounds == 1})"
    )

    with running(project, "shell", "--no-imports", "-c", code) as workload:
        assert workload.wait(1100) == 0, f"seed {seed}: the captured stderr names the differences"
