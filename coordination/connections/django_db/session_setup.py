"""Runs a statement on a PostgreSQL session that Django has just opened."""

from typing import Any

from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row


def run_without_begin(raw: Any, sql: str) -> list[tuple[Any, ...]]:
    """Return the rows of `sql`, and begin no transaction for it even if autocommit is off."""
    would_begin = not raw.autocommit and raw.info.transaction_status == TransactionStatus.IDLE
    if would_begin:
        raw.autocommit = True
    with raw.cursor(row_factory=tuple_row) as cursor:
        cursor.execute(sql, prepare=False)
        rows: list[tuple[Any, ...]] = cursor.fetchall()
    if would_begin:
        raw.autocommit = False
    return rows
