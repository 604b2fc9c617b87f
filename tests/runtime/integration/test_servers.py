"""Concord under gevent, after a fork and in uWSGI, each in a process of its own."""

import json
import sys
from http.client import HTTPConnection

import pytest

from tests.support.setups.launching import TIMEOUT_S, assert_no_failures

pytestmark = pytest.mark.timeout(2 * TIMEOUT_S)

UWSGI = [
    sys.executable,
    "-c",
    "import pyuwsgi, sys; pyuwsgi.run(sys.argv[1:])",
    "--module",
    "tests.support.runtime.uwsgi_application",
    "--http-socket",
    "fd://{fd}",
    "--need-app",
    "--master",
    "--processes",
    "1",
    "--die-on-term",
    "--reload-mercy",
    "1",
]


@pytest.fixture
def database(request, project, tmp_path):
    """Migrate the project, on PostgreSQL with all stores or on SQLite with Redis."""
    if request.param == "sqlite":
        project.settings["DATABASES"]["default"] = {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": str(tmp_path / "db.sqlite3"),
        }
        del project.settings["CACHES"]["entries"]
        # The project's participants need PostgreSQL; on SQLite the workout leaves them out.
        project.settings["SILENCED_SYSTEM_CHECKS"] = ["concord.E003", "concord.E007"]
    else:
        request.getfixturevalue("all_stores")
        request.getfixturevalue("migrated")
    project.passes("only_migrate")


def passes(project, program, *arguments):
    done = project.python("-m", f"tests.support.runtime.{program}", *arguments)
    assert_no_failures(json.loads(done.stdout.splitlines()[-1]))
    assert "Traceback" not in done.stderr


def uwsgi_response(project, monkeypatch, mode, *options):
    monkeypatch.setenv("SETUP_MODE", mode)
    with project.served([*UWSGI, *options]) as port:
        connection = HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
        try:
            connection.request("GET", "/")
            return json.load(connection.getresponse())
        finally:
            connection.close()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("database", "patched"),
    [("postgresql", "early"), ("postgresql", "late"), ("sqlite", "late")],
    indirect=["database"],
)
def test_greenlets_are_independent_callers(project, database, patched):
    passes(project, "under_gevent", patched)


@pytest.mark.usefixtures("migrated")
def test_celery_worker_with_the_gevent_pool(project):
    project.settings["COORDINATION"]["PARTICIPANTS"] = [("shop.*", "setup")]
    project.passes("only_migrate")
    worker = [
        sys.executable,
        "-m",
        "celery",
        "--app",
        "tests.support.runtime.celery_project",
        "worker",
        "--pool",
        "gevent",
        "--concurrency",
        "10",
        "--without-mingle",
        "--without-gossip",
        "--queues",
        "celery,setup.prepare,setup.finish,setup.decide",
    ]

    with project.served(worker):
        passes(project, "celery_project")


def test_lock_is_refused_in_a_greenlet_when_threading_is_not_patched(project):
    program = (
        "from gevent import monkey, spawn; monkey.patch_all(thread=False)\n"
        "import django; django.setup(); from coordination import lock\n"
        "lock('main').acquire().release()\n"
        "greenlet = spawn(lock('other').acquire); greenlet.join()\n"
        "print(repr(greenlet.exception))"
    )

    output = project.python("-c", program).stdout

    assert "ImproperlyConfigured" in output
    assert "without thread=False" in output


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)
def test_child_and_parent_share_nothing(project, database):
    passes(project, "forked")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("database", ["postgresql", "sqlite"], indirect=True)
def test_no_thread_runs_while_uwsgi_forks(project, database, monkeypatch):
    assert_no_failures(uwsgi_response(project, monkeypatch, "used"))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", [(), ("--py-call-uwsgi-fork-hooks",)], ids=["plain", "hooks"])
def test_lease_of_the_uwsgi_master_is_renewed_after_the_fork(project, monkeypatch, options):
    assert uwsgi_response(project, monkeypatch, "holding", *options) == {}


def test_uwsgi_without_threads_is_refused_where_a_thread_is_needed(project, monkeypatch):
    response = uwsgi_response(project, monkeypatch, "without_threads")

    assert "enable-threads = true" in response["error"]
    assert response["holders"] == 0
