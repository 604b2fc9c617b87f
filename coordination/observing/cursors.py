"""Advances the database row that records how far events have been processed (the cursor).

The update is a compare-and-set, so if several processes handle the same batch of events, only one
of them commits its results.
"""

from __future__ import annotations

from typing import Final

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError, StatementResult

# Divides by zero, and so aborts the whole transaction, if the cursor has moved since it was read.
_MOVE: Final = """
WITH moved AS (
    UPDATE concord_cursor SET seq = %s, updated_at = clock_timestamp()
    WHERE name = %s AND seq = %s RETURNING 1
) SELECT 1 / count(*) FROM moved
"""
_DIVIDED_BY_ZERO: Final = "22012"


class CursorMoved(Exception):
    """Another process committed the next batch of events first, and advanced the shared cursor.

    Nothing of this process's batch was committed.
    """


def move_cursor(name: str, *, before: int, after: int) -> Statement:
    """Return SQL that advances a `Cursor` row, which records how far events have been processed.

    This is a compare-and-set: the statement fails if the cursor is no longer at `before`.
    """
    return Statement(_MOVE, (after, name, before))


def run_if_cursor_unchanged(using: str, *statements: Statement) -> list[StatementResult]:
    """Run the statements in one transaction. One must be a compare-and-set such as `move_cursor`.

    Raises CursorMoved if the cursor has moved since it was read, and the errors of `database.run`.
    """
    try:
        # PostgreSQL runs one pipeline as one transaction.
        return database.run(using, *statements)
    except StatementError as error:
        if error.sqlstate == _DIVIDED_BY_ZERO:
            raise CursorMoved from error
        raise
