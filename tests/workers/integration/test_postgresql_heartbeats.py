"""Without Redis, heartbeats go to the coordinator's database, and health reads them there."""

import psycopg
import pytest
from django.db import connection

from coordination import conf
from coordination.health.api import read_health, reset_health
from coordination.health.doctor import ProbeFinding, processes
from coordination.health.types import Cause
from coordination.workers.heartbeats.stores import postgresql
from coordination.workers.heartbeats.types import ProcessKind
from coordination.workers.supervisor.roles import Role
from tests.support.dashboard.users import signed_in, viewer
from tests.support.dashboard.workers import known, tell
from tests.support.databases import ALIASES
from tests.support.health import observer_reported

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _without_redis(settings, monkeypatch, transactional_db):
    transactions = settings.COORDINATION["TRANSACTIONS"] | {"MAILBOX": None}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": transactions}
    settings.SILENCED_SYSTEM_CHECKS = ["concord.W180"]
    monkeypatch.setattr(postgresql, "RECONNECT_S", 0)
    sql("DELETE FROM concord_heartbeat")
    observer_reported(ago_s=-3600)
    yield
    reset_health()


def sql(statement, *values):
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else None


def beat(kind, *, ago_s=-600, **status):
    """Save a heartbeat of this age. By default, it stays fresh throughout the test."""
    tell(f"{kind}@a", kind=ProcessKind(kind), **status)
    sql(
        """UPDATE concord_heartbeat
        SET sent_at = at, hour = date_trunc('hour', least(at, now()), 'UTC')
        FROM (SELECT now() - %s * interval '1 s' AS at) AS moved WHERE name = %s""",
        ago_s,
        f"{kind}@a",
    )


def causes():
    return [problem.cause for problem in read_health(fresh=True).problems]


@pytest.mark.parametrize("is_pooled", [False, True])
def test_a_sweeper_that_never_started_or_fell_silent_is_missing(request, is_pooled):
    if is_pooled:
        request.getfixturevalue("pool")
    beat("observe")
    assert causes() == [Cause.SWEEPER_MISSING]
    beat("sweep")
    assert causes() == []
    beat("sweep", ago_s=11)
    assert causes() == [Cause.SWEEPER_MISSING]
    assert sql("SHOW synchronous_commit") == [("on",)]


def test_a_clean_restart_is_only_a_notice():
    beat("observe")
    beat("sweep")
    known().save_shutdown("sweep@a", known().read()[1].report)

    health = read_health(fresh=True)
    beat("sweep")

    assert health.status == "ok"
    assert [notice.cause for notice in health.notices] == [Cause.SWEEPER_MISSING]
    assert read_health(fresh=True).roles[Role.SWEEP] is True


def test_silence_proves_nothing_just_after_the_server_has_started(monkeypatch):
    beat("observe")
    beat("sweep", ago_s=60)
    monkeypatch.setattr(postgresql, "RECONNECT_S", float("inf"))

    assert causes() == []
    health = read_health()
    assert Cause.SWEEPER_MISSING in health.unknown
    (sweeper,) = [each for each in processes.probes(health) if each.name == "sweeper"]
    assert sweeper.finding is ProbeFinding.UNKNOWN
    assert sweeper.detail == "status unknown: no heartbeat was read"


@pytest.mark.usefixtures("private_database")
def test_a_pending_migration_is_no_outage():
    observer_reported(ago_s=-3600)
    sql("DROP FUNCTION concord_heartbeat_read")

    assert causes() == []


def test_a_missing_grant_does_not_make_the_processes_look_dead():
    beat("observe")
    sql("REVOKE INSERT ON concord_heartbeat FROM CURRENT_USER")
    try:
        assert causes() == [Cause.GRANT_MISSING]
    finally:
        sql("GRANT INSERT ON concord_heartbeat TO CURRENT_USER")


def test_the_page_lists_the_processes_with_their_queues():
    beat("observe")
    beat("consume", consumes="database emails")
    beat("perform", task_queues=("default mail", "default reports"))

    rows = signed_in(viewer()).get("/workers/").context["workers"].rows

    assert {row.display_name: row.queues for row in rows} == {
        "concord consume": ("emails",),
        "concord observe": (),
        "concord run-tasks": ("mail", "reports"),
    }


def test_a_dead_process_is_listed_for_an_hour_and_deleted_later():
    beat("flush", ago_s=7300)
    beat("observe", ago_s=3610)
    beat("sweep", ago_s=3500)

    assert [last.name for last in known().read()] == ["sweep@a"]
    assert ("flush@a",) not in sql("SELECT name FROM concord_heartbeat")
    assert postgresql.PostgreSQLHeartbeatStore("default", "other").read() == []
    tell("sweep@a")
    assert [last.ago_ms < 3_000_000 for last in known().read()] == [True]


def test_the_dead_versions_behind_an_old_snapshot_are_not_read():
    node = conf.current().node
    save = """SELECT concord_heartbeat_save(%s, 'p' || mod(n, 3), '', false)
        FROM generate_series(1, %s) n"""
    fetched = """SELECT pg_stat_get_xact_tuples_returned('concord_heartbeat'::regclass)
        + pg_stat_get_xact_tuples_returned('concord_heartbeat_pkey'::regclass)"""
    read = "SELECT DISTINCT name FROM concord_heartbeat_read(%s)"
    # A transaction keeps its own dead versions, as an old snapshot would.
    with psycopg.connect(**connection.get_connection_params()) as session:
        session.execute(save, [node, 3])
        session.execute("ANALYZE concord_heartbeat")
        for _ in range(7):  # until the plan for a tiny table is cached
            session.execute(read, [node])
        session.execute(save, [node, 3000])
        (before,) = session.execute(fetched).fetchone()

        session.execute(save, [node, 1])

        assert session.execute(read, [node]).rowcount == 3
        assert 0 < session.execute(fetched).fetchone()[0] - before < 20
        session.rollback()
