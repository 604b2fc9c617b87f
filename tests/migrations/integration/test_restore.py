"""Triggers work with any search path, such as the empty one with which a dump is restored."""

import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest
from django.db import connection, transaction

from config.servers import binaries
from tests.support.environment import missing
from tests.support.scratch_databases import scratch_database

pytestmark = pytest.mark.cases(oldest=1, newest="all")

ROOT = Path(__file__).resolve().parents[3]
FILL = """
import django
from django.conf import settings
settings.configure(INSTALLED_APPS=["coordination"], SECRET_KEY="x", DATABASES={"default": %r},
                   COORDINATION={"NODE": "test"})
django.setup()
from django.core.management import call_command
from coordination import counter, lock, queue
call_command("migrate", verbosity=0)
if input() == "fill":
    queue("emails").publish_many([1, 2, 3])
    for _ in range(300):
        counter("visits").add(1)
    lock("order").acquire().release()
"""
SCHEMA = '"Renamed App"'
TABLES = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relname ^@ 'concord_'"
# The triggers write the running counts again, under the id of the restoring transaction.
ROWS = "SELECT to_jsonb(t) - 'writer' FROM {table} t ORDER BY 1"


def migrate(database, url, then):
    """Migrate into a schema other than public, and rename that schema afterwards."""
    options = {"OPTIONS": {"options": "-c search_path=app"}}
    with psycopg.connect(url, autocommit=True) as session:
        session.execute("CREATE SCHEMA app")
        program = [sys.executable, "-c", FILL % (database | options)]
        subprocess.run(program, input=then, text=True, cwd=ROOT, check=True)
        session.execute(f"ALTER SCHEMA app RENAME TO {SCHEMA}")


def contents(url):
    with psycopg.connect(url) as session:
        return {
            table: session.execute(ROWS.format(table=table)).fetchall()
            for (table,) in session.execute(TABLES).fetchall()
        }


def test_data_only_dump_is_restored_whole():
    programs, server = binaries.postgresql(), os.environ["DATABASE_URL"]
    if not (programs / "pg_dump").exists():
        missing("postgresql-client")
    names = [f"restore_{role}_{os.getpid()}" for role in ("source", "copy")]
    source, copy = (urlsplit(server)._replace(path=f"/{name}").geturl() for name in names)
    with scratch_database(server, names[0]) as first, scratch_database(server, names[1]) as second:
        migrate(first, source, "fill")
        migrate(second, copy, "stay empty")
        (own_layout,) = contents(copy)[f"{SCHEMA}.concord_cursor"]
        excluded = [
            f"--exclude-table-data=*.{each}" for each in ("concord_queue_depth", "django_*")
        ]
        dump = subprocess.check_output([programs / "pg_dump", "--data-only", *excluded, source])
        loaded = subprocess.run(
            [programs / "psql", copy], input=dump, capture_output=True, check=True
        )

        assert loaded.stderr == b""
        restored = contents(copy)
        restored[f"{SCHEMA}.concord_cursor"].remove(own_layout)
        assert restored == contents(source)


@pytest.mark.django_db
def test_triggers_leave_the_search_path_as_it_was():
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL search_path = elsewhere")
        cursor.execute(
            "INSERT INTO public.concord_event (kind, object, name, version, data) "
            "VALUES ('test', 'lock', 'order', 1, '{}')"
        )
        cursor.execute("DELETE FROM public.concord_event")
        cursor.execute("DELETE FROM public.concord_queue_message")
        cursor.execute("SHOW search_path")

        assert cursor.fetchone() == ("elsewhere",)
