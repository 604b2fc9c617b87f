"""Selects the database that dashboard pages read from, and limits how long a query may run.

That database holds the monitoring records that `concord observe` writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from django.db import OperationalError, connections, transaction
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf

from .limits import QUERY_S

_CANCELLED = "57014"
_TIMED_OUT = _("The database query timed out after {seconds} s.")
_View = TypeVar("_View", bound=Callable[..., Any])


class QueryTimeoutError(Exception):
    """A query was cancelled after `QUERY_S`, so that the page shows an error instead of hanging."""


def records_alias() -> str:
    """Return the alias of the database where the observer writes the records that pages display."""
    return conf.current().transactions.using


def without_atomic_requests(view: _View) -> _View:
    """Exempt a view from `ATOMIC_REQUESTS` on every database.

    Otherwise each request would connect to every database that enables the setting.
    """
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


@contextmanager
def query_timeout() -> Iterator[str]:
    """Limit each statement in the block to `QUERY_S`, and yield the database alias.

    Raises:
        QueryTimeoutError: A statement was cancelled by the timeout.
    """
    using = records_alias()
    try:
        with connections[using].execute_wrapper(_execute_with_timeout):
            yield using
    except OperationalError as error:
        if getattr(error.__cause__, "sqlstate", None) == _CANCELLED:
            raise QueryTimeoutError(format_lazy(_TIMED_OUT, seconds=f"{QUERY_S:g}")) from error
        raise


def _execute_with_timeout(execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
    """Run a statement in its own transaction, with a local statement timeout.

    One transaction for all statements could deadlock with a migration, because it would hold locks
    on one table while waiting for the next. A session-level timeout would leak to other clients
    through a pooler such as PgBouncer.
    """
    with transaction.atomic(using=context["connection"].alias, savepoint=False):
        execute(f"SET LOCAL statement_timeout = {int(QUERY_S * 1000)}", None, False, context)
        return execute(sql, params, many, context)
