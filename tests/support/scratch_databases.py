"""PostgreSQL databases that a test creates for itself and drops afterwards."""

from contextlib import contextmanager
from urllib.parse import unquote, urlsplit

import psycopg

# DROP DATABASE ... WITH (FORCE) fails whenever an autovacuum worker happens to be connected,
# because the tests' role may not terminate one. A plain DROP DATABASE stops such workers itself.
_TERMINATE_CLIENTS = """
SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity
WHERE datname = %s AND backend_type = 'client backend'
"""
_PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = %s"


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


def drop_database(admin, url, name):
    """Drop a database, despite its open connections and prepared transactions."""
    admin.execute(_TERMINATE_CLIENTS, [name])
    for (gid,) in admin.execute(_PREPARED, [name]).fetchall():
        with psycopg.connect(url, dbname=name, autocommit=True) as inside:
            inside.execute(f"ROLLBACK PREPARED '{gid}'")
    admin.execute(f"DROP DATABASE IF EXISTS {name}")
