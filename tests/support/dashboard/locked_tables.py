"""Blocks the readers of a table, as a migration does."""

from contextlib import closing, contextmanager

from django.db import connection, connections


@contextmanager
def locked(table):
    """Hold the table's exclusive lock during the block."""
    with closing(connections.create_connection("default")) as holder:
        holder.cursor().execute(f"BEGIN; LOCK {table}")
        yield


def blocked_queries(containing=""):
    """Return how many statements with this text wait for a lock."""
    query = """SELECT count(*) FROM pg_stat_activity
        WHERE datname = current_database() AND wait_event_type = 'Lock' AND strpos(query, %s) > 0"""
    with connection.cursor() as cursor:
        return cursor.execute(query, [containing]).fetchone()[0]
