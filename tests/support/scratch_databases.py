"""PostgreSQL databases that a test creates for itself and drops afterwards."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import psycopg

# DROP DATABASE ... WITH (FORCE) fails whenever an autovacuum worker happens to be connected,
# because the tests' role may not terminate one. A plain DROP DATABASE stops such workers itself.
_TERMINATE_CLIENTS = """
SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity
WHERE datname = %s AND backend_type = 'client backend'
"""
_PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = %s"
_ROOT = Path(__file__).resolve().parents[2]
_MIGRATE = """
import json, sys
import django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    SECRET_KEY="only-for-tests",
    INSTALLED_APPS=["coordination"],
    DATABASES={"default": json.load(sys.stdin)},
    COORDINATION={"NODE": "template"},
)
django.setup()
call_command("migrate", verbosity=0)
"""


@contextmanager
def scratch_database(url, name, template="template1"):
    """Create a database on the server at `url` and yield its entry for DATABASES."""
    server = urlsplit(url)
    # This connection stays open, because the test may change the role's password.
    with psycopg.connect(url, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {name} TEMPLATE {template}")
        try:
            yield {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": name,
                "HOST": server.hostname,
                "PORT": server.port,
                "USER": unquote(server.username or ""),
                "PASSWORD": unquote(server.password or ""),
            }
        finally:
            drop_database(admin, url, name)


def migrate(entry):
    """Create Concord's tables in the database of this entry of DATABASES."""
    command = [sys.executable, "-c", _MIGRATE]
    subprocess.run(command, input=json.dumps(entry), text=True, cwd=_ROOT, check=True)


@cache
def migrated_template():
    """Return the name of a template with all of Concord's tables, on the server at DATABASE_URL.

    The first call in a process migrates it. A copy then takes a fraction of that time.
    """
    url = os.environ["DATABASE_URL"]
    name = f"template_{uuid4().hex[:12]}"
    with scratch_database(url, f"{name}_draft") as draft:
        migrate(draft)
        with psycopg.connect(url, autocommit=True) as admin:
            admin.execute(f"ALTER DATABASE {draft['NAME']} RENAME TO {name}")
    return name


def drop_template():
    """Drop the database of `migrated_template()`, if this process has created it."""
    if migrated_template.cache_info().currsize:
        url = os.environ["DATABASE_URL"]
        with psycopg.connect(url, autocommit=True) as admin:
            drop_database(admin, url, migrated_template())
        migrated_template.cache_clear()


def drop_database(admin, url, name):
    """Drop a database, despite its open connections and prepared transactions."""
    admin.execute(_TERMINATE_CLIENTS, [name])
    for (gid,) in admin.execute(_PREPARED, [name]).fetchall():
        with psycopg.connect(url, dbname=name, autocommit=True) as inside:
            inside.execute(f"ROLLBACK PREPARED '{gid}'")
    admin.execute(f"DROP DATABASE IF EXISTS {name}")
