"""A query in a project's open transaction, which runs while other databases run theirs.

Unlike a pipeline, it has the time limit, the deadlock check and the errors of the project's own
queries. It is not logged.
"""

from typing import Any

import psycopg
from psycopg.generators import execute
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGresult
from psycopg.sql import quote

from coordination.connections.django_db.durability import StandbyWarning
from coordination.connections.django_db.polling import wait_until

__all__ = ["PendingQuery", "TextRows", "ascii_literal", "quote"]

TextRows = list[tuple[str, ...]]
"""Rows in PostgreSQL's text format, with "" for NULL."""


def ascii_literal(text: str) -> str:
    """Quote ASCII text without NUL as an SQL literal, much faster than `quote`."""
    escaped = text.replace("\\", "\\\\").replace("'", "''")
    return f"E'{escaped}'"


class PendingQuery:
    """PostgreSQL statements without parameters."""

    def __init__(self, connection: Any, sql: bytes) -> None:
        """Send the statements. Call `results` or `cancel_running_statement` before other use."""
        self._connection = connection
        self._raw: psycopg.Connection[Any] = connection.connection
        self._results: list[PGresult] = []
        with connection.wrap_database_errors:
            if self._raw is None:
                raise psycopg.OperationalError("the connection is closed")
            self._raw.pgconn.send_query(sql)

    def poll(self) -> None:
        """Read what has arrived, without waiting. The session is idle once that is all."""
        pgconn = self._raw.pgconn
        with self._connection.wrap_database_errors:
            pgconn.consume_input()
            while not pgconn.is_busy() and (result := pgconn.get_result()) is not None:
                self._results.append(result)

    def results(self, *, until: float | None = None) -> list[TextRows]:
        """Wait, and return the rows of each statement that has a result.

        The monotonic time `until` replaces the connection's limit. At that time the session ends.
        With it, a commit whose wait for a synchronous standby was cancelled counts as unanswered.
        """
        with self._connection.wrap_database_errors:
            generator = execute(self._raw.pgconn)
            if until is None:
                self._results += self._raw.wait(generator)
            else:
                self._results += self._wait_for_commit(generator, until)
            for result in self._results:
                if result.status == ExecStatus.FATAL_ERROR:
                    raise psycopg.errors.error_from_result(result, encoding="utf-8")
        return [_rows(result) for result in self._results if result.status == ExecStatus.TUPLES_OK]

    def _wait_for_commit(self, generator: Any, until: float) -> list[PGresult]:
        warning = StandbyWarning()
        self._raw.add_notice_handler(warning)
        try:
            results: list[PGresult] = wait_until(self._raw, until, generator, reports=False)
        finally:
            self._raw.remove_notice_handler(warning)
        if warning.was_sent:
            raise psycopg.OperationalError("the wait for a synchronous standby was cancelled")
        return results


def _rows(result: PGresult) -> TextRows:
    columns = range(result.nfields)
    return [
        tuple(
            [(result.get_value(row, column) or b"").decode(errors="replace") for column in columns]
        )
        for row in range(result.ntuples)
    ]
