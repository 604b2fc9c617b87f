"""A site follows docs/operations/upgrading.md under traffic, to the working tree and back.

Its processes use a role that owns no table, and that gets no grant after the release's `migrate`.
"""

import json
import os
import re
import signal
import sys
from contextlib import ExitStack
from itertools import count

import pytest

from tests.released import ROOT, extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.connections.postgresql_pair import pair
from tests.support.environment import missing
from tests.support.supervisor.projects import in_background
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ALIASES = ("default", "bank", "archive")
PROJECT = ROOT / "tests/released/live_site"
PASSWORD = "only-for-tests"
SET_UP = """
CREATE TABLE effect (kind text, name text);
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO web;
GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO web"""
VERDICTS = {"atomicity", "mutual_exclusion", "counter_history", "queue_balance"}
PAUSE = """
from coordination.django_tasks import pause_schedule
pause_schedule("store.tasks.tick", actor="ada", reason="a test")"""
PAUSED = "SELECT name FROM concord_schedule WHERE to_timestamp(next_run_us / 1e6) > now() + '1 day'"
ABANDONED = "SELECT split_part(gid, ':', 2) FROM pg_prepared_xacts WHERE gid ^@ 'cd:' ORDER BY 1"
UNDECIDED = "branch.commit.before"
DECIDED = "branch.commit.after"
PARTLY_APPLIED = "branch.finish.after"
KILLS = (
    (DECIDED, "alone"),
    (UNDECIDED, "with a task"),
    (PARTLY_APPLIED, "with a task"),
)
NEWER_INCIDENT = """
INSERT INTO concord_incident (cause, subject, status, params, started_at, last_seen_at)
VALUES ('module_skipped', 'planted', 'degraded', '{}', now(), now())"""


class LiveSite:
    def __init__(self, server, folder, stack):
        self._server = server
        self._folder = folder
        self._stack = stack
        self._numbers = count()
        self.coordination = {}
        for role in ("deploy", "web"):
            server.ask(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
        for alias in ALIASES:
            server.ask(f"CREATE DATABASE site_{alias} OWNER deploy")

    def install(self, version):
        """Set the site up with a release, and return that release."""
        if not is_in_history(version):
            missing(f"release {version} (in a full git clone)")
        release = Deployment(self, RELEASED_PYTHON, extract(version, self._folder, "coordination"))
        release.migrate()
        for alias in ALIASES:
            self.sql(SET_UP, alias)
        return release

    def start(self, command, tree, role, **variables):
        login = {"HOST": "127.0.0.1", "PORT": self._server.port, "USER": role, "PASSWORD": PASSWORD}
        login["ENGINE"] = "django.db.backends.postgresql"
        databases = {alias: login | {"NAME": f"site_{alias}"} for alias in ALIASES}
        environment = os.environ | {
            "PYTHONPATH": f"{tree}{os.pathsep}{PROJECT}",
            "DJANGO_SETTINGS_MODULE": "settings",
            "SITE_DATABASES": json.dumps(databases),
            "SITE_COORDINATION": json.dumps(self.coordination),
            **variables,
        }
        environment.pop("CELERY_BROKER_URL", None)
        folder = self._folder / f"process{next(self._numbers)}"
        folder.mkdir()
        return self._stack.enter_context(in_background(command, folder, environment))

    def sql(self, sql, alias="default"):
        return self._server.ask(sql, database=f"site_{alias}")

    def effects(self, kind, alias="default"):
        return self.sql(f"SELECT name FROM effect WHERE kind = '{kind}' ORDER BY name", alias)

    def wait_for_prepared(self):
        """Wait until the branches that are prepared now have been finished."""
        prepared = "SELECT gid FROM pg_prepared_xacts"
        branches = set(self.sql(prepared))
        until(lambda: branches.isdisjoint(self.sql(prepared)), branches)

    def wait_for_audit(self):
        """Wait until the transactions so far are audited, and each verdict has been green since."""
        ((now,),) = self.sql("SELECT now()")
        unaudited = (
            f"SELECT 1 FROM concord_transaction WHERE audited_at IS NULL AND ended_at < '{now}'"
        )
        until(lambda: not self.sql(unaudited))
        ((now,),) = self.sql("SELECT now()")
        recent = f"SELECT name, state, reason FROM concord_verdict WHERE checked_at > '{now}'"
        waiting = dict.fromkeys(VERDICTS, "not checked")

        def all_were_green():
            assert self.sql("SELECT verdict, sentence FROM concord_violation") == []
            for name, state, reason in self.sql(recent):
                if state == "HOLDS":
                    waiting.pop(name, None)
                elif name in waiting:
                    waiting[name] = f"{state}: {reason}"
            return not waiting

        until(all_were_green, waiting)

    def check_outcome(self, release, *, was_stopped=False):
        """Stop the traffic, and check that every order is complete and no alarm was raised."""
        assert release.traffic.stop() == 0, release.traffic.output
        orders = self.effects("order")
        until(lambda: len(self.effects("receipt")) >= len(orders))
        self.wait_for_audit()
        finish(release.manage("concord", "verify"))

        assert self.effects("payment", "bank") == self.effects("shipment", "bank") == orders
        assert self.effects("receipt") == orders
        assert release.totals()[-1] == len(orders)
        real = "(subject <> 'planted' OR ended_at IS NULL)"
        if was_stopped:
            real += " AND cause !~ '_missing$'"
        assert self.sql(f"SELECT cause, subject, params FROM concord_incident WHERE {real}") == []


class Deployment:
    """The processes of one version."""

    def __init__(self, site, python=sys.executable, tree=ROOT):
        self._site = site
        self._python = python
        self._tree = tree

    def manage(self, *arguments, role="web"):
        return self._site.start([self._python, "-m", "django", *arguments], self._tree, role)

    def migrate(self, *target):
        options = [f"--database={alias}" for alias in ALIASES]
        finish(*(self.manage("migrate", *target, option, role="deploy") for option in options))

    def start_roles(self, *options):
        self.roles = self.manage("concord", "run", *options)

    def start_traffic(self):
        self.traffic = self._site.start([self._python, "-m", "traffic"], self._tree, "web")
        self.serve()

    def die_in_commit(self, failpoint, folder, name):
        """Kill a process while it commits the effect `name` to every database."""
        (folder / f"{failpoint}.arm").write_text('{"action": "kill"}')
        command = [self._python, "-m", "traffic", name]
        caller = self._site.start(command, self._tree, "web", CONCORD_FAILPOINTS_DIR=str(folder))
        assert caller.process.wait(120) == -signal.SIGKILL, caller.output

    def abandon_commits(self, folder, label):
        """Kill a process at each of `KILLS`, and check how the running ones finish its commit."""
        site = self._site
        for failpoint, kind in KILLS:
            name = f"{label} {failpoint} {kind}"
            self.die_in_commit(failpoint, folder, name)
            site.wait_for_prepared()  # or the next process of this version could finish the commit

            copies = {site.effects("killed", alias).count((name,)) for alias in ALIASES}
            # Helping another commit also reaches the last failpoint, even before the own decision.
            allowed = {UNDECIDED: [{0}], DECIDED: [{1}], PARTLY_APPLIED: [{0}, {1}]}[failpoint]
            assert copies in allowed, name

    def totals(self):
        return [int(total) for total in re.findall(r"placed (\d+)\n", self.traffic.output)]

    def serve(self, orders=20):
        goal = len(self.totals()) + orders
        process = self.traffic.process
        until(lambda: len(self.totals()) >= goal or process.poll() is not None, within_s=120)
        assert process.poll() is None, self.traffic.output

    def stop(self):
        assert self.traffic.stop() == 0, self.traffic.output
        assert self.roles.stop() == 0, self.roles.output
        assert not re.search("Traceback|restarting it|denied", self.roles.output), self.roles.output


def finish(*commands):
    for command in commands:
        assert command.process.wait(300) == 0, command.output


@pytest.fixture
def site(tmp_path):
    with pair() as servers, ExitStack() as stack:
        yield LiveSite(servers.primary, tmp_path, stack)


@pytest.mark.parametrize(
    ("version", "migration"),
    [
        pytest.param("0.7.0", "0087", marks=pytest.mark.soak),
        pytest.param("0.8.0", "0091", marks=pytest.mark.soak),
        ("0.9.0", "0097"),
    ],
)
def test_upgrade_and_the_way_back_with_killed_commits(site, tmp_path, version, migration):
    site.coordination = {"ATOMIC_DATABASES": ALIASES, "FAILPOINTS": True}
    old = site.install(version)
    new = Deployment(site)
    old.start_roles()
    old.start_traffic()

    new.migrate()
    new.start_roles()
    new.start_traffic()
    site.wait_for_audit()
    old.stop()
    old.abandon_commits(tmp_path, "old")  # Only new processes can finish these.
    new.serve()

    old.start_roles()
    old.start_traffic()
    new.stop()
    new.abandon_commits(tmp_path, "new")  # Only old processes can finish these.
    new.migrate("coordination", migration)
    old.serve()

    with_task = [(name,) for (name,) in site.effects("killed") if name.endswith("with a task")]
    until(lambda: len(site.effects("notice")) >= len(with_task))
    site.check_outcome(old)
    assert site.effects("notice") == with_task
    old.stop()


@pytest.mark.soak
def test_way_back_to_0_5_finishes_the_commits_of_killed_processes(site, tmp_path):
    site.coordination = {"ATOMIC_DATABASES": ALIASES, "FAILPOINTS": True}
    old = site.install("0.5.0")
    new = Deployment(site)
    old.start_roles()
    old.start_traffic()
    old.stop()

    new.migrate()
    new.die_in_commit(UNDECIDED, tmp_path, "undecided")
    new.start_traffic()
    assert new.traffic.stop() == 0, new.traffic.output
    new.die_in_commit(DECIDED, tmp_path, "decided")
    abandoned = site.sql(ABANDONED)
    assert abandoned

    site.sql("GRANT web TO deploy")  # Only the role that prepared a branch may finish it.
    new.migrate("coordination", "0074")
    old.start_roles()
    old.start_traffic()

    assert site.sql(ABANDONED) == []
    assert site.effects("killed") == site.effects("killed", "bank") == [("decided",)]
    for (gid,) in abandoned:
        assert site.sql(f"SELECT 1 FROM concord_transaction WHERE gid = '{gid}'")
    site.check_outcome(old, was_stopped=True)
    old.stop()


@pytest.mark.soak
@pytest.mark.parametrize(
    ("version", "migration"), [("0.3.0", "0048"), ("0.4.0", "0062"), ("0.6.0", "0079")]
)
def test_upgrade_with_a_stop_and_the_way_back(site, version, migration):
    old = site.install(version)
    new = Deployment(site)
    old.start_roles()
    old.start_traffic()
    old.stop()

    new.start_roles()
    new.roles.wait_for("waiting for Concord's migrations", count=3)
    new.migrate()
    new.start_traffic()
    packed = "SELECT 1 FROM concord_event_batch WHERE object = 'transaction'"
    until(lambda: site.sql(packed), within_s=180)
    finish(new.manage("shell", "--no-imports", "-c", PAUSE))
    new.stop()
    if version != "0.6.0":  # which knows that cause
        site.sql(NEWER_INCIDENT)

    new.migrate("coordination", migration)
    old.start_roles()
    old.start_traffic()

    site.check_outcome(old, was_stopped=True)
    if version == "0.4.0":
        assert site.sql(PAUSED) == []


@pytest.mark.parametrize(
    ("version", "named"),
    [
        pytest.param("0.3.0", "an observer of the node", marks=pytest.mark.soak),
        pytest.param("0.4.0", "observe (pid", marks=pytest.mark.soak),
        ("0.6.0", "observe (pid"),
        pytest.param("0.7.0", None, marks=pytest.mark.soak),
    ],
)
def test_migrate_and_doctor_name_a_process_from_before_0_7(site, version, named):
    site.install(version).manage("concord", "observe")
    until(lambda: site.sql("SELECT 1 FROM concord_cursor WHERE name ^@ 'observer:'"))
    new = Deployment(site)

    migrate = new.manage("migrate", role="deploy")
    finish(migrate)
    doctor = new.manage("concord", "doctor")
    doctor.process.wait(120)

    assert "database default" in doctor.output
    for output in (migrate.output, doctor.output):
        assert ("concord.W281" in output) is bool(named), output
        assert not named or named in output
