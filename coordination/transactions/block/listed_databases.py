"""Decides where COORDINATION["ATOMIC_DATABASES"] applies."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, update_wrapper
from typing import Any

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections

from coordination import conf, runtime
from coordination.connections.django_db import database, patches, testcase
from coordination.kernel.settings import validators
from coordination.transactions.participants import context

_is_changing_schema = ContextVar("concord_changing_schema", default=False)


@conf.cached
def aliases() -> tuple[str, ...]:
    """Return the listed aliases. Without the setting, other invalid settings raise nothing."""
    return conf.current().atomic_databases if _is_set() else ()


def connections_with(connection: Any) -> list[Any]:
    """Return the connections that begin a block together with `connection`, which comes first.

    Return none if the setting does not apply, so that `atomic()` covers one database.
    """
    if connection.alias not in aliases():
        return []
    if _is_changing_schema.get() or context.current() is not None:
        return []
    runtime.check_fork()
    found = [connection]
    found += [connections[alias] for alias in aliases() if alias != connection.alias]
    if any(map(has_own_transaction, found)):
        return []
    # A TestCase forbids the databases that it does not name.
    is_in_test_case = testcase.wraps(connection)
    return [other for other in found if testcase.wraps(other) == is_in_test_case]


def has_own_transaction(connection: Any) -> bool:
    """Return whether the connection has a transaction open, other than that of a `TestCase`."""
    return database.has_transaction(connection) and not testcase.wraps_directly(connection)


def patch_django_if_needed() -> None:
    """Exempt migrations, and apply the setting to ATOMIC_REQUESTS, if the project has it."""
    if _is_set():
        patches.around_schema_changes(_changing_schema)
        patches.wrap_make_view_atomic(_make_view_atomic)


def _is_set() -> bool:
    options = validators.single(getattr(settings, "COORDINATION", None))
    return isinstance(options, Mapping) and any(
        validators.match(key, ["ATOMIC_DATABASES"]) for key in options
    )


@contextmanager
def _changing_schema() -> Iterator[None]:
    # The tables that a shared commit needs may not exist yet.
    token = _is_changing_schema.set(True)
    try:
        yield
    finally:
        _is_changing_schema.reset(token)


def _make_view_atomic(make_atomic: Callable[[Any], Any], view: Any) -> Any:
    """Wrap a view in one `atomic()` for all listed databases, unless it is exempt for any."""
    exempt = set(getattr(view, "_non_atomic_requests", ()))
    skipped = [alias for alias in aliases() if connections.settings[alias]["ATOMIC_REQUESTS"]]
    if exempt.isdisjoint(aliases()):
        # A TestCase may name only "default", which atomic() on another alias would not cover.
        skipped.sort(key=lambda alias: alias != DEFAULT_DB_ALIAS)
        del skipped[:1]
    if exempt.issuperset(skipped):
        return make_atomic(view)
    copy: Any = update_wrapper(partial(view), view)
    copy._non_atomic_requests = exempt.union(skipped)
    wrapped = make_atomic(copy)
    return view if wrapped is copy else wrapped
