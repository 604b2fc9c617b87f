"""`concord run` serves many databases with a few connections and threads."""

import os
import signal
from contextlib import ExitStack, contextmanager
from uuid import uuid4

import psycopg
import pytest

from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

TENANTS = [f"tenant{number}" for number in range(24)]
LEAVE_WORK = """
INSERT INTO concord_cache_removal (cache, names, token, created_at)
VALUES ('gone', '[]', '', now() - interval '1 hour')"""
DIE_IN_COMMIT = """
import os, pathlib, psycopg
from django.db import connections, transaction

pathlib.Path("branch.finish.before.arm").write_text('{{"action": "kill"}}')
with transaction.atomic():
    for alias in {written}:
        connections[alias].cursor().execute("CREATE TABLE committed ()")
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as admin:
        for name in {closed}:
            admin.execute(f"ALTER DATABASE {{name}} ALLOW_CONNECTIONS false")
"""


class Site:
    def __init__(self, databases, admin, folder):
        self.names = {alias: entry["NAME"] for alias, entry in databases.items()}
        self.admin = admin
        options = {"ATOMIC_DATABASES": list(databases), "FAILPOINTS": True}
        self.project = UserProject(folder, f"DATABASES = {databases}\nCOORDINATION |= {options}")

    def connect(self, alias):
        return psycopg.connect(os.environ["DATABASE_URL"], dbname=self.names[alias])

    def value(self, alias, sql):
        with self.connect(alias) as connection:
            return connection.execute(sql).fetchone()[0]

    def of_tenants(self, sql):
        return self.admin.execute(sql, [[self.names[alias] for alias in TENANTS]]).fetchone()[0]

    @contextmanager
    def reopening(self, aliases):
        try:
            yield [self.names[alias] for alias in aliases]
        finally:
            for alias in aliases:
                self.admin.execute(f"ALTER DATABASE {self.names[alias]} ALLOW_CONNECTIONS true")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    url = os.environ["DATABASE_URL"]
    prefix = f"many_{uuid4().hex[:8]}"
    with ExitStack() as stack:
        databases = {
            alias: stack.enter_context(scratch_database(url, prefix + alias, migrated_template()))
            for alias in ("default", *TENANTS)
        }
        admin = stack.enter_context(psycopg.connect(url, autocommit=True))
        site = Site(databases, admin, tmp_path_factory.mktemp("site"))
        site.run = stack.enter_context(site.project.run())
        site.project.environment["CONCORD_FAILPOINTS_DIR"] = str(site.project.folder)
        yield site
        site.run.stop()
        assert "Traceback" not in site.run.output


def wait_for_visits(site, count):
    """Return the most connections to tenants until half of them have had `count` sessions."""
    held = []

    def is_visited():
        clients = "pg_stat_activity WHERE backend_type = 'client backend'"
        held.append(site.of_tenants(f"SELECT count(*) FROM {clients} AND datname = ANY(%s)"))
        visited = f"pg_stat_database WHERE sessions >= {count} AND datname = ANY(%s)"
        return site.of_tenants(f"SELECT count(*) FROM {visited}") > len(TENANTS) / 2

    until(is_visited, within_s=120)
    return max(held)


@pytest.mark.alone  # the pools grow while statements are slow
def test_connections_and_threads_are_bounded_from_the_start(site):
    assert wait_for_visits(site, 10) <= 16
    assert max(child.num_threads() for child in site.run.children()) < 2 * len(TENANTS)
    outages = "SELECT count(*) FROM concord_incident WHERE subject = 'tenant5'"
    assert site.value("default", outages) == 0


def test_work_is_found_in_every_database_while_one_is_blocked(site):
    blocked, *others = TENANTS
    with site.connect(blocked) as locker:
        locker.execute("LOCK TABLE concord_outbox, concord_cache_removal")
        for alias in others:
            site.value(alias, f"{LEAVE_WORK} RETURNING id")
        left = "SELECT count(*) FROM concord_cache_removal"

        until(lambda: not any(site.value(alias, left) for alias in others))


def test_outage_of_a_visited_database_opens_an_incident(site):
    with site.reopening(["tenant9"]) as (name,):
        site.admin.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        incidents = "SELECT max(cause) FROM concord_incident WHERE subject = 'tenant9'"

        assert until(lambda: site.value("default", incidents)) == "database_unreachable"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("written", "closed"),
    [(TENANTS[1:3], TENANTS[1:3]), (TENANTS[-2:], ["default"])],
    ids=["on_kept_sessions", "without_the_coordinator"],
)
def test_abandoned_commit_is_finished(site, written, closed):
    wait_for_visits(site, 1)
    with site.reopening(closed) as names:
        if closed == ["default"]:
            site.admin.execute(f"ALTER DATABASE {names[0]} ALLOW_CONNECTIONS false")
            sessions = "pg_stat_activity WHERE datname = %s AND usename = user"
            site.admin.execute(f"SELECT pg_terminate_backend(pid) FROM {sessions}", names)
        caller = site.project.shell(DIE_IN_COMMIT.format(written=written, closed=names))
        assert caller.returncode == -signal.SIGKILL, caller.stderr
        prepared = "SELECT count(*) FROM pg_prepared_xacts WHERE database = ANY(%s)"
        until(lambda: site.of_tenants(prepared) == 0)

    assert all(site.value(alias, "SELECT to_regclass('committed')") for alias in written)
