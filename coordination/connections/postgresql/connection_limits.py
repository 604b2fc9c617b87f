"""The SQL that reads PostgreSQL's limits on connections, and the sessions that count for each."""

from typing import Final

# An ordinary role sees only the database and the role of other roles' sessions. The server's own
# processes lack one of the two. The limits of a database and a role do not apply to a superuser.
SESSIONS_BY_LIMIT: Final = """
SELECT scope, maximum, usename, datname FROM (
    SELECT 'server', current_setting('max_connections')::int
        - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0)  -- since 16
    UNION ALL SELECT 'database', datconnlimit FROM pg_database, pg_roles
        WHERE datname = current_database() AND rolname = session_user AND NOT rolsuper
    UNION ALL SELECT 'role', rolconnlimit FROM pg_roles
        WHERE rolname = session_user AND NOT rolsuper
) AS limits (scope, maximum) JOIN pg_stat_activity ON CASE scope
    WHEN 'database' THEN datname = current_database()
    WHEN 'role' THEN usename = session_user ELSE true END
WHERE maximum >= 0 AND datid IS NOT NULL AND usesysid IS NOT NULL
    AND coalesce(backend_type, 'client backend') = 'client backend'"""

HAS_SPARE: Final = f"""
SELECT NOT EXISTS (
    SELECT FROM ({SESSIONS_BY_LIMIT}) AS sessions GROUP BY scope, maximum
    HAVING maximum - count(*) <= least(30, maximum / 3))"""  # noqa: S608
"""Selects whether over a third of each limit is free, or over 30 connections."""
