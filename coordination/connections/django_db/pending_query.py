"""A query in a project's open transaction, which runs while other databases run theirs.

Unlike a pipeline, it has the time limit, the deadlock check and the errors of the project's own
queries. It is not logged.
"""

from typing import Any

import psycopg
from psycopg.generators import fetch_many
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGresult
from psycopg.sql import quote

__all__ = ["PendingQuery", "quote"]


class PendingQuery:
    """PostgreSQL statements without parameters, of which the last returns one row."""

    def __init__(self, connection: Any, sql: bytes) -> None:
        """Send the statements. Call `row` or `cancel_running_statement` before any other use."""
        self._connection = connection
        self._raw: psycopg.Connection[Any] = connection.connection
        self._results: list[PGresult] = []
        with connection.wrap_database_errors:
            self._raw.pgconn.send_query(sql)

    def poll(self) -> None:
        """Read what has arrived, without waiting. The session is idle once that is all."""
        pgconn = self._raw.pgconn
        with self._connection.wrap_database_errors:
            pgconn.consume_input()
            while not pgconn.is_busy() and (result := pgconn.get_result()) is not None:
                self._results.append(result)

    def row(self) -> list[bytes | None]:
        """Wait for the row, and return its values in PostgreSQL's text format."""
        with self._connection.wrap_database_errors:
            self._results += self._raw.wait(fetch_many(self._raw.pgconn))
            for result in self._results:
                if result.status == ExecStatus.FATAL_ERROR:
                    raise psycopg.errors.error_from_result(result, encoding="utf-8")
        last = self._results[-1]
        return [last.get_value(0, column) for column in range(last.nfields)]
