"""Gives a write-back cache's database reads a deadline, and Concord's error for an outage."""

from collections.abc import Iterator
from contextlib import contextmanager

import django.db

from coordination.connections.database_errors import is_transient
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import DatabaseUnavailable


@contextmanager
def database_reads(using: str) -> Iterator[None]:
    """Limit the block's queries, and raise DatabaseUnavailable if the database fails.

    Unlike `translate_timeouts`, this does not connect, because a source may use no database.
    """
    try:
        with statement_deadline(using):
            yield
    except django.db.Error as error:
        if not is_transient(error):
            raise
        raise DatabaseUnavailable(
            f"database {using!r} could not be read: {error}", store=using, reason=str(error)
        ) from error.__cause__ or error
