"""Translates the database error of a `FenceTrigger` into StaleToken."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import DatabaseError

from coordination.connections.database_errors import sqlstate_of
from coordination.exceptions import StaleToken
from coordination.fencing.client.stale_write_reports import report_stale_writes

# SQLSTATE classes from I to Z are free for applications to use.
SQLSTATE = "ST001"
TRIGGER_MESSAGE = re.compile(r"a row of (.+) was written with token (\d+); (\d+) is older")
"""Matches the trigger's message: the table, the row's token and the rejected token."""


@contextmanager
def stale_tokens(using: str = "default") -> Iterator[None]:
    """Raise StaleToken if the `FenceTrigger` rejects an enclosed statement.

    As after any PostgreSQL error, an enclosing `atomic()` must be rolled back.
    """
    try:
        yield
    except DatabaseError as error:
        if sqlstate_of(error) != SQLSTATE:
            raise
        with report_stale_writes(None):
            raise _stale(str(error).partition("\n")[0], using) from error


def _stale(message: str, using: str) -> StaleToken:
    parsed = TRIGGER_MESSAGE.match(message)
    if parsed is None:
        return StaleToken(f"{message}.", store=using, reason=message)
    table, newer, token = parsed[1], int(parsed[2]), int(parsed[3])
    return StaleToken(
        f"{message}.", name=f"table {table}", store=using, reason=message, token=token, newer=newer
    )
