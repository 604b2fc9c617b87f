"""A migration lets the site work while it waits, says why, and survives an interruption."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from io import StringIO

import psycopg
import pytest
from django.core.management import CommandError, call_command
from django.db import DataError, OperationalError, connection, migrations, transaction
from django.db.migrations.state import ProjectState

from coordination.migrations import _build_monitor, _index_builds, _lock_attempts
from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration
from tests.support.databases import replaced_database
from tests.support.waiting import DEADLINE_S, pass_time, until

pytestmark = pytest.mark.django_db(transaction=True)

DUMP = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM item"
WRITE = "INSERT INTO item (n) VALUES (1)"
LOCK = "SELECT pg_advisory_lock(42)"
GROW = "INSERT INTO item (n) SELECT generate_series(1, 10000)"
VALIDITY = "SELECT indisvalid FROM pg_index WHERE indrelid = 'item'::regclass"
WAITING = """SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND wait_event_type = 'Lock'"""


class IndexOnly(OnlineMigration):
    operations = (AddPostgreSQLIndex("item_share", table="item", definition="((100 / n))"),)


class ColumnAndIndex(OnlineMigration):
    locked_tables = ("item",)
    operations = (
        migrations.RunSQL("ALTER TABLE item ADD note text", "ALTER TABLE item DROP note"),
        *IndexOnly.operations,
    )


class UndeclaredLock(OnlineMigration):
    operations = (migrations.RunSQL("CREATE TABLE other (); ALTER TABLE item ADD note text"),)


def migrate(kind, direction="apply"):
    with connection.schema_editor(atomic=kind.atomic) as editor:
        getattr(kind("9999_trial", "coordination"), direction)(ProjectState(), editor)


class Site:
    def __init__(self, stack):
        self._stack = stack
        self._threads = stack.enter_context(ThreadPoolExecutor(1))
        self.execute = self.session("CREATE TABLE item (n int); SET lock_timeout = '30s'").execute

    def session(self, sql, name="site"):
        options = {"dbname": connection.settings_dict["NAME"], "application_name": name}
        session = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, **options)
        self._stack.enter_context(closing(session)).execute(sql)
        return session

    def start_blocked(self, *arguments, setup="SELECT"):
        def run():
            with closing(connection), connection.cursor() as cursor:
                cursor.execute(setup)
                migrate(*arguments)
                return cursor.execute("SHOW statement_timeout").fetchone()[0]

        future = self._threads.submit(run)
        until(lambda: future.done() or self.execute(WAITING).fetchone())
        assert not future.done(), future.result()
        return future

    def indexes(self):
        return [is_valid for (is_valid,) in self.execute(VALIDITY)]


@pytest.fixture
def site(monkeypatch, _django_db_helper):
    monkeypatch.setattr(_lock_attempts, "PAUSE_S", 0.05)
    monkeypatch.setattr(_build_monitor, "FIRST_REPORT_S", 0.1)
    monkeypatch.setattr(_build_monitor, "REPORT_EVERY_S", 0.1)
    with replaced_database("default"), ExitStack() as stack:
        yield Site(stack)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("kind", "direction"),
    [(ColumnAndIndex, "apply"), (ColumnAndIndex, "unapply"), (UndeclaredLock, "apply")],
)
def test_writes_pass_while_a_migration_waits_for_a_dump(site, kind, direction):
    if direction == "unapply":
        migrate(kind)
    dump = site.session(DUMP)
    migration = site.start_blocked(kind, direction)

    site.execute(WRITE)

    assert not migration.done()
    dump.close()
    migration.result(DEADLINE_S)
    assert len(site.execute("TABLE item").fetchone()) == (2 if direction == "apply" else 1)


def test_migration_gives_up_and_names_the_dump(site, monkeypatch):
    monkeypatch.setattr(_lock_attempts, "GIVE_UP_S", 0)
    site.session(DUMP, "pg_dump")

    with pytest.raises(OperationalError, match=r"\(pg_dump\) to release item"):
        migrate(ColumnAndIndex)


def test_index_waits_for_a_dump_beyond_the_roles_timeouts(site, caplog):
    site.execute(GROW)
    dump = site.session(DUMP, "pg_dump")
    migration = site.start_blocked(
        IndexOnly, setup="SET statement_timeout = 2000; SET lock_timeout = 1"
    )

    until(lambda: "(pg_dump)" in caplog.text)
    site.execute(WRITE)
    pass_time(2)
    dump.close()

    assert migration.result(DEADLINE_S) == "2s"
    assert site.indexes() == [True]


def test_index_names_a_prepared_transaction_and_blocks_no_write(site, caplog):
    gid = f"in_doubt_{os.getpid()}"
    site.execute(f"BEGIN; {WRITE}; PREPARE TRANSACTION '{gid}'")
    try:
        migration = site.start_blocked(IndexOnly)
        until(lambda: gid in caplog.text)
        site.execute(f"BEGIN; LOCK item IN ROW EXCLUSIVE MODE NOWAIT; {WRITE}; COMMIT")
    finally:
        site.session(f"COMMIT PREPARED '{gid}'")

    migration.result(DEADLINE_S)
    assert site.indexes() == [True]


def test_index_on_a_small_table_does_not_wait_for_a_dump(site):
    site.session(DUMP)

    migrate(IndexOnly)

    assert site.indexes() == [True]


def test_interrupted_migration_continues_with_its_invalid_index(site):
    site.execute(f"{GROW}; INSERT INTO item VALUES (0)")
    with pytest.raises(DataError):
        migrate(ColumnAndIndex)
    assert site.indexes() == [False]
    with pytest.raises(CommandError, match="9999_trial"):
        migrate(IndexOnly, "unapply")
    site.execute("DELETE FROM item WHERE n = 0")

    migrate(ColumnAndIndex)

    assert site.indexes() == [True]
    assert site.execute("TABLE django_migrations").fetchall() == []


def test_migration_joins_an_outer_transaction_and_keeps_its_settings(site):
    site.execute(GROW)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL lock_timeout = '9s'")
        migrate(ColumnAndIndex)
        assert cursor.execute("SHOW lock_timeout").fetchone() == ("9s",)

    assert site.indexes() == [True]


@pytest.mark.parametrize("backwards", [False, True])
def test_sqlmigrate_prints_functions_before_any_migration_has_run(site, backwards):
    sql = call_command("sqlmigrate", "coordination", "0051", backwards=backwards, stdout=StringIO())

    assert "CREATE OR REPLACE FUNCTION concord_queue_publish" in sql
    assert connection.introspection.table_names() == ["item"]


@pytest.fixture
def deployment_lock(site, monkeypatch):
    """Hold an advisory lock on a given session, while a second container waits for it."""
    monkeypatch.setattr(_index_builds, "ADVISORY_WAIT_S", 0)
    monkeypatch.setattr(_index_builds, "ADVISORY_GIVE_UP_S", 0)
    monkeypatch.setattr(_index_builds, "BLOCKING_BUILD_MS", DEADLINE_S * 1000)
    site.execute(GROW)
    second = site.session("SET lock_timeout = '30s'", "second")

    @contextmanager
    def hold(session):
        session.cursor().execute(LOCK)
        with ThreadPoolExecutor(1) as threads:
            waiter = threads.submit(second.execute, LOCK)
            until(lambda: site.execute(WAITING).fetchone())
            try:
                yield
            finally:
                session.cursor().execute("SELECT pg_advisory_unlock_all()")
            waiter.result()

    return hold


@pytest.mark.parametrize("on_own_connection", [True, False])
def test_both_containers_finish_under_an_advisory_lock(site, deployment_lock, on_own_connection):
    with deployment_lock(site.session("SELECT") if on_own_connection else connection):
        migrate(ColumnAndIndex)

    assert site.indexes() == [True]


def test_index_passes_the_snapshot_of_the_lock_holder(site, deployment_lock):
    holder = site.session("SET idle_in_transaction_session_timeout = '30s'")
    holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_advisory_xact_lock(42)")

    migrate(IndexOnly)

    holder.execute("COMMIT")
    assert site.indexes() == [True]


def test_slow_index_under_an_advisory_lock_stops_with_advice(site, deployment_lock, monkeypatch):
    monkeypatch.setattr(_index_builds, "BLOCKING_BUILD_MS", 1)
    site.execute("; ".join([GROW] * 10))

    with (
        deployment_lock(site.session("SELECT")),
        pytest.raises(OperationalError, match=r"\(second\).*pg_try_advisory_lock"),
    ):
        migrate(ColumnAndIndex)
    migrate(ColumnAndIndex)

    assert site.indexes() == [True]


def test_stuck_build_of_a_killed_migrate_is_replaced(site, deployment_lock):
    sql = "CREATE INDEX CONCURRENTLY item_share ON item ((100 / n))"
    with ThreadPoolExecutor(1) as threads, deployment_lock(site.session("SELECT")):
        orphan = threads.submit(site.session("SELECT").execute, sql)
        until(lambda: len(site.execute(WAITING).fetchall()) == 2)
        migrate(IndexOnly)

    assert isinstance(orphan.exception(), psycopg.errors.QueryCanceled)
    assert site.indexes() == [True]
