"""The private PostgreSQL, changed so that it counts each role's statements and buffers."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import psycopg

from config.servers import Servers
from config.servers.superuser import SUPERUSER, PostgreSQLAdmin

Cost = dict[str, float]

OWNER = "concord"
"""The ordinary role that owns the data. The other two are its members."""
WEB = "web"
CLIENT = "client"
_SETTINGS = """
shared_preload_libraries = 'pg_stat_statements'
shared_buffers = '1GB'
max_wal_size = '4GB'
max_parallel_workers_per_gather = 0
"""
_ROLES = """
CREATE ROLE web LOGIN PASSWORD '{password}' IN ROLE concord;
CREATE ROLE client LOGIN PASSWORD '{password}' IN ROLE concord
"""
_COST = """
SELECT coalesce(sum(shared_blks_hit + shared_blks_read + temp_blks_read), 0),
    coalesce(sum(calls), 0)
FROM pg_stat_statements WHERE userid = '{role}'::regrole"""


class MeteredServer:
    """Raises ServerError if the environment names a server, which must not be changed."""

    def __init__(self, servers: Servers) -> None:
        self._url = servers.environment["DATABASE_URL"]
        admin = PostgreSQLAdmin(servers)
        self._log = admin.log
        admin.create_superuser()
        admin.restart_with(_SETTINGS)
        self.sql(_ROLES.format(password=urlsplit(self._url).password))
        self.sql("CREATE EXTENSION pg_stat_statements")

    def sql(self, text: str, database: str = "postgres") -> list[Any]:
        """Run statements as a superuser, and return the rows of the first."""
        session = psycopg.connect(self._url, user=SUPERUSER, dbname=database, autocommit=True)
        with session:
            cursor = session.execute(text)
            return cursor.fetchall() if cursor.description else []

    @contextmanager
    def cost(self, role: str) -> Iterator[Cost]:
        """Yield the figures of one role's statements, which are filled in when the block ends."""
        figures: Cost = {}
        self.sql("SELECT pg_stat_statements_reset()")
        timeouts = self._timeouts()
        started = time.monotonic()
        yield figures
        figures["ms"] = 1000 * (time.monotonic() - started)
        figures["timeouts"] = self._timeouts() - timeouts
        [(buffers, statements)] = self.sql(_COST.format(role=role))
        figures["buffers"] = float(buffers)
        figures["statements"] = float(statements)

    def cost_per_second(self, role: str, seconds: float) -> Cost:
        with self.cost(role) as total:
            time.sleep(seconds)
        rates = {name: total[name] / seconds for name in ("buffers", "statements")}
        return rates | {"timeouts": total["timeouts"]}

    def _timeouts(self) -> int:
        """Count the cancelled statements, which pg_stat_statements leaves out."""
        return self._log.read_text(errors="replace").count("canceling statement")
