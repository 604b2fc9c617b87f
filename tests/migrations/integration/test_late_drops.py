"""A call that is running survives the reverse of the migration that defined its function."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from django.db import connection, transaction
from django.db.migrations.executor import MigrationExecutor

from coordination.migrations import _late_drops
from tests.support.databases import replaced_database
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

BEFORE = "0065_newer_incidents"
AFTER = "0066_counter_deletion"
ADD = """SELECT value FROM concord_counter_change('node', 'visits', 1, '{0,-99,99}', 60000, 0,
    'add', 'counter.added', 1, NULL, gen_random_uuid()::text, '{}', 1000)"""
WAITING = """SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND wait_event_type = 'Lock'"""
IS_APPLIED = f"SELECT 1 FROM django_migrations WHERE name = '{AFTER}'"
NEW_OBJECTS = """
SELECT num_nonnulls(to_regclass('concord_counter_tombstone'), to_regproc('concord_counter_delete'))"""


def migrate(name):
    MigrationExecutor(connection).migrate([("coordination", name)])


def migrate_and_close(name):
    with closing(connection):
        migrate(name)


def session():
    database = connection.settings_dict["NAME"]
    return closing(psycopg.connect(os.environ["DATABASE_URL"], autocommit=True, dbname=database))


def value(sql):
    with session() as own:
        row = own.execute(sql).fetchone()
    return row and row[0]


@pytest.fixture(autouse=True)
def database(_django_db_helper):
    with replaced_database("default"):
        migrate(AFTER)
        yield


def test_running_call_keeps_its_helpers_and_tables():
    value(ADD)
    with ThreadPoolExecutor(2) as threads, session() as holder:
        holder.execute("BEGIN; SELECT FROM concord_counter FOR UPDATE")
        call = threads.submit(value, ADD)
        until(lambda: value(WAITING))
        reverse = threads.submit(migrate_and_close, BEFORE)
        until(lambda: not value(IS_APPLIED))

        holder.execute("COMMIT")

        assert call.result(DEADLINE_S) == 2
        reverse.result(DEADLINE_S)
    assert value(NEW_OBJECTS) == 0
    assert value(ADD) == 3


def test_objects_stay_behind_a_long_transaction_and_allow_another_upgrade(monkeypatch, caplog):
    monkeypatch.setattr(_late_drops, "WAIT_S", 0)
    with session() as dump:
        dump.execute("BEGIN; SET application_name = pg_dump; TABLE concord_counter_tombstone")
        migrate(BEFORE)

    assert "(pg_dump)" in caplog.text
    assert "DROP TABLE IF EXISTS concord_counter_tombstone" in caplog.text
    assert value(NEW_OBJECTS) == 2
    migrate(AFTER)
    assert value(ADD) == 1


def test_objects_stay_if_the_migration_was_applied_again():
    with transaction.atomic():
        migrate(BEFORE)
        migrate(AFTER)

    assert value(NEW_OBJECTS) == 2
