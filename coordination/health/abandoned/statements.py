"""Runs the same SQL on PostgreSQL and SQLite, with a deadline."""

from collections.abc import Sequence
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.exceptions import StoreUnavailable
from coordination.runtime import clock

NAME_PREFIX: Final = "rtrim(name, '0123456789')"
"""The SQL for the prefix from which `new_row_name` made a row's name."""


def new_row_name(prefix: str) -> str:
    """Return a key that ends with the time. `prefix` ends with a colon.

    `migrate` writes these rows, and a data-only restore or a replication may follow it. With a
    constant key, that would fail for the whole table.
    """
    return f"{prefix}{clock.time_ms():015}"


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
