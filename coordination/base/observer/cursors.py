"""Advances the database row that records how far events have been processed (the cursor).

The update is a compare-and-set, so if several processes handle the same batch of events, only one
of them commits its results.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

from coordination.connections import sqlstates
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError, StatementResult

FEED_CURSOR: Final = "feed"
"""The name of the cursor that holds the last feed position assigned."""
FEED_SHIFT: Final = f"""(SELECT coalesce(
    (SELECT seq FROM concord_cursor WHERE name = '{FEED_CURSOR}') - %(guessed_end)s::bigint,
    0) AS shift) f"""  # noqa: S608
"""A FROM item whose column `shift` turns a batch's guessed feed positions into the real ones.

Use it after the batch has reserved its positions. `guessed_end` is the guessed position of the
batch's last event, or null for positions that are already real.
"""

# Divides by zero, and so aborts the whole transaction, if the cursor has moved since it was read.
_MOVE: Final = """
WITH moved AS (
    UPDATE concord_cursor SET seq = %s, updated_at = clock_timestamp()
    WHERE name = %s AND seq = %s RETURNING 1
) SELECT 1 / count(*) FROM moved
"""
# Locks the cursors in name order, so that two observers cannot deadlock.
_MOVE_MANY: Final = """
WITH given AS (
    SELECT x->>0 AS name, (x->>1)::bigint AS old_seq, x->>2 AS old_epoch, (x->>3)::bigint AS seq,
        x->>4 AS epoch
    FROM jsonb_array_elements(%s::jsonb) AS x
), moved AS (
    INSERT INTO concord_cursor AS c (name, seq, epoch)
    SELECT name, seq, epoch FROM given ORDER BY name
    ON CONFLICT (name) DO UPDATE
    SET seq = excluded.seq, epoch = excluded.epoch, updated_at = clock_timestamp()
    WHERE (c.name, c.seq, c.epoch) IN (SELECT name, old_seq, old_epoch FROM given)
    RETURNING 1
) SELECT 1 / (count(*) = (SELECT count(*) FROM given))::int FROM moved
"""


class CursorMove(NamedTuple):
    """The old and new values of a `Cursor` row, which records how far events are processed."""

    name: str
    old_seq: int
    old_epoch: str
    seq: int
    epoch: str


class CursorMoved(Exception):
    """Another process committed the next batch of events first, and advanced the shared cursor.

    Nothing of this process's batch was committed.
    """


def move_cursor(name: str, *, before: int, after: int) -> Statement:
    """Return SQL that advances a `Cursor` row, which records how far events have been processed.

    This is a compare-and-set: the statement fails if the cursor is no longer at `before`.
    """
    return Statement(_MOVE, (after, name, before))


def move_cursors(moves: Sequence[CursorMove]) -> Statement:
    """Return SQL that advances several `Cursor` rows, and creates those that do not exist.

    This is a compare-and-set: the statement fails if a row no longer has its move's old values.
    """
    return Statement(_MOVE_MANY, (json.dumps(moves),))


def run_if_cursor_unchanged(using: str, *statements: Statement) -> list[StatementResult]:
    """Run the statements in one transaction. One must be a compare-and-set such as `move_cursor`.

    Raises CursorMoved if the cursor has moved since it was read, and the errors of `database.run`.
    """
    try:
        # PostgreSQL runs one pipeline as one transaction.
        return database.run(using, *statements)
    except StatementError as error:
        if error.sqlstate == sqlstates.DIVISION_BY_ZERO:
            raise CursorMoved from error
        raise
