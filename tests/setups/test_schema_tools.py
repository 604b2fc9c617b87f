"""Django's tools that go by models or tables, and not by migrations, work with Concord."""

import os
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.support.setups.launching import migrated_database, new_database

pytestmark = pytest.mark.timeout(400)

SETUP = """
import django
django.setup()
from django.core.management import call_command
from django.db import connection
from coordination import counter, lock, queue
"""
MIGRATE = "call_command('migrate', run_syncdb=True, verbosity=0)\n"
SCHEMA = """
SELECT pg_get_functiondef(oid) FROM pg_proc WHERE starts_with(proname, 'concord_')
UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
UNION ALL SELECT regexp_replace(indexdef, 'INDEX \\S+', 'INDEX') FROM pg_indexes
    WHERE starts_with(tablename, 'concord_')
UNION ALL SELECT concat_ws(' ', relname, reloptions) FROM pg_class
    WHERE starts_with(relname, 'concord_') AND relkind IN ('r', 'S', 'v')
UNION ALL SELECT concat_ws(' ', table_name, column_name, data_type, collation_name, is_nullable,
    column_default) FROM information_schema.columns WHERE starts_with(table_name, 'concord_')
"""
DUMP = """
with lock("order", using="database") as grant:
    counter("stock", using="database").add(7)
    queue("mail", using="database").publish_many([1, 2, 3])
call_command("dumpdata", output="all.json", verbosity=0)
"""
LOAD = """
call_command("flush", interactive=False, verbosity=0)
call_command("loaddata", "all.json", verbosity=0)
assert counter("stock", using="database").get() == 7
queue("mail", using="database").publish(4)
bodies = [each.body for each in queue("mail", using="database").reserve(batch=9)]
assert bodies == [1, 2, 3, 4], bodies
assert queue("mail", using="database").stats().held == 4
"""


def run(project, *parts):
    project.python("-c", "".join([SETUP, *parts]))


def schema_of(database):
    url = urlsplit(os.environ["DATABASE_URL"])._replace(path=f"/{database['NAME']}").geturl()
    with psycopg.connect(url) as connection:
        return sorted(line for (line,) in connection.execute(SCHEMA))


def sqlite(file):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(file)}


@pytest.mark.usefixtures("migrated")
def test_database_without_migrations_equals_a_migrated_one(project):
    migrated = schema_of(project.database)

    with new_database(os.environ["DATABASE_URL"]) as database:
        project.settings["DATABASES"]["default"] = database
        project.settings["MIGRATION_MODULES"] = {"coordination": None}
        run(project, MIGRATE, MIGRATE)  # the second one is what --keepdb does

        assert schema_of(database) == migrated
    assert any("FUNCTION public.concord_queue_publish" in line for line in migrated)


@pytest.mark.soak
@pytest.mark.usefixtures("migrated")
def test_schema_can_be_rebuilt_after_all_tables_were_dropped(project):
    before = schema_of(project.database)
    drop_tables = """
for table in connection.introspection.table_names():
    connection.cursor().execute(f"DROP TABLE IF EXISTS {table} CASCADE")
"""
    unapply = "call_command('migrate', 'coordination', 'zero', verbosity=0)\n"

    run(project, drop_tables, MIGRATE, unapply, MIGRATE)

    assert schema_of(project.database) == before


def test_dump_of_sqlite_can_be_loaded_after_a_flush(project, tmp_path):
    project.settings["DATABASES"]["default"] = sqlite(tmp_path / "db")

    run(project, MIGRATE, DUMP, LOAD)


@pytest.mark.soak
def test_sqlite_without_migrations_counts_its_messages(project, tmp_path):
    project.settings["DATABASES"]["default"] = sqlite(tmp_path / "db")
    project.settings["MIGRATION_MODULES"] = {"coordination": None}

    run(project, MIGRATE, DUMP, MIGRATE, LOAD)


@pytest.mark.usefixtures("migrated")
def test_messages_keep_their_order_when_a_dump_is_loaded_into_a_new_database(project, tmp_path):
    run(project, MIGRATE, DUMP)

    with migrated_database() as other:
        for database in (other, sqlite(tmp_path / "db")):
            project.settings["DATABASES"]["default"] = database
            run(project, MIGRATE, LOAD)


def test_router_gives_sqlite_the_table_of_task_results(project, tmp_path):
    project.settings["DATABASES"]["default"] = sqlite(tmp_path / "db")
    project.settings["DATABASE_ROUTERS"] = ["coordination.routers.CoordinationRouter"]
    del project.settings["COORDINATION"]["STORES"]["database"]
    # The router of 0.1.0 left the table out.
    as_released = """
call_command("migrate", "coordination", "0023", verbosity=0)
call_command("migrate", "coordination", "0024", fake=True, verbosity=0)
"""
    check = """
assert "concord_task" in connection.introspection.table_names()
call_command("dumpdata", output="all.json", verbosity=0)
"""

    run(project, as_released, MIGRATE, check)
