"""Runs the same SQL on PostgreSQL and SQLite, with a deadline."""

from collections.abc import Sequence
from typing import Any

from django.db import connections

from coordination import conf
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.exceptions import StoreUnavailable


def run(using: str, sql: str, *params: str | int, writes: bool = False) -> Sequence[Any]:
    """Return the rows of a statement, or no rows if the database lacks its table.

    Raises StoreUnavailable or OutcomeUnknown.
    """
    vendor = connections[using].vendor
    try:
        if vendor == "postgresql":
            return _pool(using).rows(sql, params)
        if vendor == "sqlite":
            file = DjangoFile(using, store=using)
            access = file.transaction if writes else file.reading
            with access(DEADLINE_MS) as connection:
                return connection.execute(sql.replace("%s", "?"), params).fetchall()
    except StoreUnavailable as error:
        if classify(error) is not ErrorKind.MISSING_SCHEMA:
            raise
    return []


@conf.cached
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using)
