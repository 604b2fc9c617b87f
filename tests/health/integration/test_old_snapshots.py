"""Health names the holder of an old transaction. The server is private: any session counts."""

from contextlib import closing
from urllib.parse import urlsplit

import psycopg
import pytest
from django.db import connections

from coordination.health import thresholds
from coordination.health.probes.database_inspection import PostgreSQLInspection
from coordination.health.server_checks import database_pool
from coordination.health.types import Problem
from tests.support.connections.postgresql_pair import pair
from tests.support.databases import switch_database
from tests.support.hanging import hanging
from tests.support.waiting import until

SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
WRITE = "BEGIN; SELECT pg_current_xact_id()"


@pytest.fixture(scope="module")
def servers():
    with pair() as started:
        started.primary.set("autovacuum", "off")
        started.primary.ask("CREATE ROLE backup LOGIN PASSWORD 'backup'")
        yield started


@pytest.fixture(autouse=True)
def _own_database(servers, transactional_db, monkeypatch):
    monkeypatch.setattr(thresholds, "DEAD_ROWS", 100)
    monkeypatch.setattr(thresholds, "SNAPSHOT_MS", 0)
    with connect(servers) as session:
        session.execute("DROP TABLE IF EXISTS concord_counter, concord_cursor")
        for table in ("concord_counter", "concord_cursor"):
            session.execute(f"CREATE TABLE {table} AS SELECT 0 AS value")
    url = urlsplit(servers.url)
    entry = connections["default"].settings_dict
    shared = dict(entry)
    entry.update(HOST=url.hostname, PORT=url.port, USER=url.username, PASSWORD=url.password)
    switch_database("default", url.path[1:])
    yield
    entry.update(shared)
    switch_database("default", shared["NAME"])


def connect(servers, **options):
    return closing(psycopg.connect(servers.url, autocommit=True, **options))


def update_often(servers, table="concord_counter"):
    with connect(servers) as session:
        session.execute("SET synchronous_commit = off")
        for _ in range(200):
            session.execute(f"UPDATE {table} SET value = value + 1")
        session.execute(f"ANALYZE {table}")


def problems():
    inspection = PostgreSQLInspection("default", database_pool("default"), is_used=True)
    inspection.run_if_due()
    return [Problem.from_raw(raw) for raw in inspection.findings]


def test_a_snapshot_is_named_only_once_calls_leave_dead_rows(servers):
    with connect(servers, application_name="report") as report:
        report.execute(SNAPSHOT)
        update_often(servers, "concord_cursor")
        assert problems() == []
        update_often(servers)

        (problem,) = until(problems)

        assert f"pg_terminate_backend({report.info.backend_pid})" in str(problem.fix)
        assert "report)" in str(problem.effect)
        assert "seconds old" in str(problem.effect)
        report.execute("COMMIT")
        assert problems() == []


def test_in_another_database_only_a_writer_counts(servers):
    other = {"dbname": "postgres", "user": "backup", "password": "backup"}
    with (
        connect(servers) as bystander,
        connect(servers, **other) as reader,
        connect(servers, **other, application_name="import") as writer,
    ):
        reader.execute(SNAPSHOT)
        update_often(servers)
        assert problems() == []
        writer.execute(WRITE)
        bystander.execute(SNAPSHOT)
        update_often(servers)

        (problem,) = until(problems)

        assert f"Session {writer.info.backend_pid} (backup, import)" in str(problem.effect)
        assert "the database postgres" in str(problem.effect)


def test_a_prepared_transaction_is_named(servers):
    servers.primary.ask(f"{WRITE}; PREPARE TRANSACTION 'it''s'")
    try:
        update_often(servers)
        (problem,) = until(problems)
    finally:
        servers.primary.ask("ROLLBACK PREPARED 'it''s'")

    assert "ROLLBACK PREPARED 'it''s';" in str(problem.fix)


def test_a_standby_and_its_slot_are_named(servers):
    primary = servers.primary
    servers.join()
    primary.set("synchronous_standby_names", "")
    primary.ask("SELECT pg_create_physical_replication_slot('reports')")
    try:
        with connect(servers, port=servers.standby.port) as report:
            report.execute(SNAPSHOT)
            servers.standby.set("hot_standby_feedback", "on")
            until(
                lambda: primary.ask(
                    "SELECT 1 FROM pg_stat_replication WHERE backend_xmin IS NOT NULL"
                )
            )
            update_often(servers)
            assert "hot_standby_feedback" in str(until(problems)[0].fix)

            servers.standby.set("primary_slot_name", "reports")

            until(lambda: any("slot('reports')" in str(problem.fix) for problem in problems()))
    finally:
        servers.standby.stop()
        drop = "SELECT pg_drop_replication_slot('reports')"
        until(lambda: primary.ask(drop), retry_on=psycopg.errors.ObjectInUse)


def test_a_blocker_of_another_role_is_named_with_its_least_age(servers, monkeypatch):
    monkeypatch.setattr(thresholds, "BLOCKED_MS", 0)
    with connect(servers) as owner, connect(servers, user="backup", password="backup") as backup:
        owner.execute("GRANT SELECT ON concord_cursor TO backup")
        backup.execute("BEGIN; TABLE concord_cursor")
        with hanging("default", "TRUNCATE concord_cursor"):
            (problem,) = until(problems)

        assert f"session {backup.info.backend_pid} (backup)" in str(problem.effect)
        assert "at least" in str(problem.effect)
