"""Selects the database that dashboard pages read from, and limits how long a query may run.

That database holds the monitoring records that `concord observe` writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import django.db
from django.db import connections, transaction
from django.db.models import QuerySet
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.windows import up_to_cap
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db.database import in_transaction, is_postgresql
from coordination.connections.django_db.own_atomic import OwnAtomic

from .limits import QUERY_S

_CANCELLED = (ErrorKind.TIMEOUT, ErrorKind.CONFLICT)  # a query can deadlock with a migration
_TIMED_OUT = _("The database query timed out after {seconds} s.")


class QueryTimeoutError(Exception):
    """A query was cancelled after `QUERY_S`, so that the page shows an error instead of hanging."""


def records_alias() -> str:
    """Return the alias of the database where the observer writes the records that pages display."""
    return conf.current().transactions.using


def has_records() -> bool:
    """Return whether the observer can write records, for which it needs PostgreSQL."""
    return is_postgresql(records_alias())


def is_table_unreadable(error: Exception) -> bool:
    """Return whether a query failed because a migration or a grant is missing."""
    return classify(error) in (ErrorKind.MISSING_SCHEMA, ErrorKind.DENIED)


def without_atomic_requests[View: Callable[..., Any]](view: View) -> View:
    """Exempt a view from `ATOMIC_REQUESTS` on every database.

    Otherwise each request would connect to every database that enables the setting.
    """
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


@contextmanager
def query_timeout(seconds: float = QUERY_S) -> Iterator[str]:
    """Limit each statement in the block to `seconds`, and yield the database alias.

    Raises:
        QueryTimeoutError: A statement was cancelled by the timeout.
    """
    using = records_alias()
    try:
        with connections[using].execute_wrapper(partial(_execute_with_timeout, seconds)):
            yield using
    except django.db.Error as error:
        if classify(error) in _CANCELLED:
            raise QueryTimeoutError(format_lazy(_TIMED_OUT, seconds=f"{seconds:g}")) from error
        raise


def _execute_with_timeout(
    seconds: float, _execute: Any, sql: str, params: Any, _many: bool, context: Any
) -> Any:
    """Send a statement and its timeout in one message, which runs as one transaction.

    One transaction for all statements could deadlock with a migration, because it would hold locks
    on one table while waiting for the next. A session-level timeout would leak to other clients
    through a pooler such as PgBouncer.
    """
    connection, cursor = context["connection"], context["cursor"].cursor
    with connection.wrap_database_errors:
        # The server can neither bind nor prepare a message with several statements.
        if params and connection.features.uses_server_side_binding:
            sql, params = connection.ops.compose_sql(sql, params), None
        timeout = f"SET LOCAL statement_timeout = {int(seconds * 1000)}"
        # On a large table, PostgreSQL may compile a query for longer than it would run.
        cursor.execute(f"{timeout}; SET LOCAL jit = off; {sql}", params, prepare=False)
        cursor.nextset()
        cursor.nextset()
    return cursor


@contextmanager
def records_snapshot() -> Iterator[None]:
    """Make all queries in the block see the same records, unless a transaction is already open.

    A migration of the tables that were read has to wait for the block, so pages do not use this.
    """
    using = records_alias()
    if not has_records() or in_transaction(using):
        yield
        return
    with OwnAtomic(using):
        with connections[using].cursor() as cursor:
            cursor.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        yield


def aggregate_each(**parts: tuple[str, QuerySet[Any, Any]]) -> dict[str, Any]:
    """Evaluate pairs of an SQL aggregate and its rows in one statement, and return them by name.

    Raises:
        QueryTimeoutError: The statement took too long.
    """
    selects, params = [], list[Any]()
    with query_timeout() as using, connections[using].cursor() as cursor:
        for aggregate, rows in parts.values():
            sql, values = rows.query.get_compiler(using).as_sql()
            selects.append(f"(SELECT {aggregate} FROM ({sql}) AS part)")  # noqa: S608
            params += values
        cursor.execute(f"SELECT {', '.join(selects)}", params)
        return dict(zip(parts, cursor.fetchone(), strict=True))


def count_of(rows: QuerySet[Any], limit: int | None = None) -> tuple[str, QuerySet[Any, Any]]:
    """Return the argument of `aggregate_each()` that counts `rows`, up to `limit`."""
    return "count(*)", rows.order_by().values("pk")[:limit]


def capped_counts(**parts: QuerySet[Any]) -> dict[str, int]:
    """Count each part to just above `COUNT_MAX`, in one statement. May raise QueryTimeoutError."""
    return aggregate_each(**{name: ("count(*)", up_to_cap(rows)) for name, rows in parts.items()})
