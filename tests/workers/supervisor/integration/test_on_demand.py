"""`concord run` beside a project's own Celery app, whose workers the project starts itself."""

import os
import re
import secrets
import signal
import sys
from contextlib import contextmanager

import psutil
import pytest
from celery import Celery

from coordination.workers.heartbeats.stores.postgresql import PostgreSQLHeartbeatStore
from tests.support.databases import ALIASES
from tests.support.process_trees import arguments_of, assert_all_exit
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(240), pytest.mark.django_db(transaction=True, databases=ALIASES)]

SETTINGS = """
import environ
DATABASES = {{"default": environ.Env().db_url("DATABASE_URL")}}
COORDINATION = {{"NODE": {node!r}}}
CELERY_BROKER_URL = {url!r}
CELERY_CONTROL_EXCHANGE = CELERY_TASK_DEFAULT_QUEUE = {node!r}
CELERY_WORKER_CONCURRENCY = 1
"""
APP = """
import pathlib, time
from celery import Celery, signals

app = Celery("orders")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.task(name="touch")
def touch(name):
    pathlib.Path(name).touch()

@app.task(name="await_file")
def await_file(name):
    pathlib.Path("awaiting").touch()
    while not pathlib.Path(name).exists():
        time.sleep(0.05)

@signals.task_revoked.connect
def revoked(request, **_):
    pathlib.Path(f"revoked-{request.args[0]}").touch()

@signals.worker_init.connect
def start(**_):
    pathlib.Path("starting").touch()
    while pathlib.Path("hold").exists():
        time.sleep(0.05)
    if pathlib.Path("broken").exists():
        raise SystemExit(3)
"""


class Site:
    """The project, and a Celery client of its broker."""

    def __init__(self, folder, environment, url, more_settings):
        self.folder, self.node = folder, f"site{secrets.token_hex(4)}"
        settings = SETTINGS.format(node=self.node, url=url) + more_settings
        self.project = UserProject(folder, settings, {"orders/celery.py": APP}, environment)
        self.app = Celery("client", broker=url, set_as_current=False, fixups=[])
        self.app.conf.control_exchange = self.node
        self._store = PostgreSQLHeartbeatStore("default", self.node)

    @contextmanager
    def run(self, *options):
        with self.project.run(*options) as running:
            running.wait_for("ready for tasks", count=3)
            yield running

    def send(self, name, role="call", **options):
        return self.app.send_task("touch", (name,), queue=f"{self.node}.{role}", **options)

    def wait_for(self, name):
        until((self.folder / name).exists, f"the file {name} exists", within_s=60)

    def workers(self):
        """Return the last heartbeat of each role that is a Celery worker."""
        heartbeats = self._store.read_reports(deadline_ms=30_000).heartbeats
        return {last.name.partition("-")[0]: last for last in heartbeats if last.report.queues}

    def ping(self, **options):
        return [name for reply in self.app.control.ping(timeout=2, **options) for name in reply]


@pytest.fixture
def make_site(tmp_path, process_environment, request):
    def make(broker="redis", settings=""):
        process_environment.pop("PYTHONPATH", None)  # the project sets its own
        is_redis = broker == "redis"
        url = os.environ["REDIS_URL"] if is_redis else request.getfixturevalue("rabbitmq_url")
        site = Site(tmp_path, process_environment, url, settings)
        request.addfinalizer(site.app.close)
        return site

    return make


def worker_processes(running):
    return [each for each in running.children() if " worker " in " ".join(arguments_of(each))]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("broker", "options"),
    [("redis", []), ("rabbitmq", ["--no-fork"])],
)
def test_worker_starts_with_its_first_task_and_never_poses_as_the_sites(make_site, broker, options):
    site = make_site(broker)

    with site.run(*options) as running:
        until(lambda: len(site.workers()) == 3, "each role has a heartbeat")
        assert worker_processes(running) == []

        site.send("first")
        site.wait_for("first")
        (process,) = worker_processes(running)
        until(lambda: site.workers()["call"].report.pid == process.pid, "it sends heartbeats")
        name = site.workers()["call"].name
        until(lambda: site.ping(destination=[name]) == [name], "it answers to its name")
        assert site.ping() == []
        assert site.app.control.inspect().active_queues() is None

        site.app.control.revoke("later")
        site.send("later", task_id="later", countdown=1)
        site.wait_for("revoked-later")

        site.app.control.add_consumer(site.node, destination=[name])
        until(lambda: site.ping() == [name], "it answers once it runs the site's tasks")
        family = running.descendants()
        assert running.stop() == 0

    assert_all_exit(family)
    assert site.workers() == {}
    assert "Traceback" not in running.output


@pytest.mark.cases(ci=1, oldest="all")
@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_worker_learns_what_was_revoked_before_and_during_its_start(make_site, broker):
    site = make_site(broker)
    (site.folder / "hold").touch()

    with site.run("--except=observe"):
        site.app.control.revoke("before")
        site.app.control.revoke_by_stamped_headers({"order": "7"})
        site.send("before", task_id="before")
        site.send("stamped", stamped_headers=["order"], order="7")
        site.wait_for("starting")
        site.send("during", countdown=3).revoke()
        site.send("kept")
        (site.folder / "hold").unlink()

        for name in ("revoked-before", "revoked-stamped", "revoked-during", "kept"):
            site.wait_for(name)


def test_worker_that_cannot_start_falls_silent_while_the_others_do_not(make_site):
    site = make_site()
    (site.folder / "broken").touch()

    with site.run("--except=sweep") as running:
        until(lambda: len(site.workers()) == 3, "each role has a heartbeat")
        site.send("first")
        until(lambda: site.workers()["call"].is_silent, "call is silent", within_s=25)
        assert not site.workers()["finish"].is_silent

        (site.folder / "broken").unlink()
        site.wait_for("first")
        assert "started finish" not in running.output


def test_workers_outlast_a_killed_sweeper_on_standby_and_start_if_it_freezes(make_site):
    site = make_site()

    with site.run("--except=observe") as running:
        until(site.workers, "the sweeper sends the workers' heartbeats")
        psutil.Process(site.workers()["prepare"].report.pid).kill()
        running.wait_for("ready for tasks", count=6)
        assert worker_processes(running) == []

        (sweeper,) = [
            each for each in running.children() if "sweep" in " ".join(arguments_of(each))
        ]
        sweeper.send_signal(signal.SIGSTOP)
        site.send("first")
        site.wait_for("first")


def test_workers_start_if_the_sweeper_keeps_exiting(make_site):
    site = make_site()

    with site.run("--except=observe") as running:
        for count in (1, 2, 3):
            running.wait_for("started sweep", count)
            pid = re.findall(r"started sweep \(pid (\d+)", running.output)[-1]
            os.kill(int(pid), signal.SIGKILL)
        running.wait_for("starting call, because sweep keeps exiting")
        site.send("first")
        site.wait_for("first")


def test_finish_worker_still_starts_for_the_work_that_drains_at_shutdown(make_site):
    site = make_site()

    with site.run("--except=observe", "--drain-timeout=200") as running:
        site.app.send_task("await_file", ("finished",), queue=f"{site.node}.call")
        site.wait_for("awaiting")
        running.process.terminate()
        running.wait_for("stopping:")
        site.send("finished", role="finish")

        assert running.process.wait(60) == 0


@pytest.mark.cases(oldest="all")
def test_workers_of_participants_start_at_once_and_never_pose_as_the_sites(make_site):
    site = make_site(settings='COORDINATION["PARTICIPANTS"] = [("*", COORDINATION["NODE"])]')

    with site.run("--except=observe") as running:
        assert len(worker_processes(running)) == 2
        until(lambda: len(site.workers()) == 3, "each role has a heartbeat")
        names = sorted(site.workers()[role].name for role in ("prepare", "finish"))
        until(lambda: sorted(site.ping(destination=names)) == names, "they answer to their names")
        assert site.ping() == []


def test_worker_with_the_sites_queue_starts_at_once_and_answers(make_site):
    site = make_site()

    with site.run("--except=observe", f"--queues={site.node}"):
        until(lambda: [name[:5] for name in site.ping()] == ["call-"], "only call answers")


def test_separate_worker_on_demand_waits_by_itself(make_site):
    site = make_site()
    command = [sys.executable, "manage.py", "concord", "worker", "--on-demand"]
    command += [f"--queues={site.node}.call", "--hostname=call-own"]

    with in_background(command, site.folder, site.project.environment) as running:
        until(site.workers, "it sends heartbeats")
        assert running.children() == []
        site.app.control.revoke("first")
        site.send("first", task_id="first", countdown=1)
        site.wait_for("revoked-first")
        assert running.stop() == 0

    assert site.workers() == {}
