"""Decides where COORDINATION["ATOMIC_DATABASES"] applies."""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial, update_wrapper
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.signals import connection_created

from coordination import conf, runtime
from coordination.connections.django_db import database, patches, testcase, transaction_events
from coordination.kernel.settings import validators
from coordination.transactions.participants import context

logger = logging.getLogger(__name__)

_known_aliases: set[str] = set()
"""The aliases that the process started with, and those that it has warned about."""
_is_changing_schema = ContextVar("concord_changing_schema", default=False)
_request_aliases: ContextVar[Sequence[str]] = ContextVar("concord_request_aliases", default=())


@conf.cached
def aliases() -> tuple[str, ...]:
    """Return the listed aliases. Without the setting, other invalid settings raise nothing."""
    return conf.current().atomic_databases if _is_set() else ()


def connections_with(connection: Any) -> list[Any]:
    """Return the connections that begin a block together with `connection`, which comes first.

    Return none if the setting does not apply, so that `atomic()` covers one database.
    """
    if connection.alias not in aliases():
        if connection.alias not in _known_aliases and _is_appended(connection.alias):
            warn_if_added_late(connection.alias)
        return []
    if _is_changing_schema.get() or context.current() is not None or testcase.forbids(connection):
        return []
    runtime.check_fork()
    found = testcase.allowed(patches.thread_connections(aliases(), connection))
    allowed = [connection, *[other for other in found if other is not connection]]
    if not any(map(database.has_transaction, allowed)):
        return allowed
    if any(map(has_own_transaction, allowed)):
        return []
    is_in_test_case = testcase.wraps(connection)
    return [other for other in allowed if testcase.wraps(other) == is_in_test_case]


def take_request_aliases() -> Sequence[str]:
    """Return, once, the `atomic()` blocks that one block replaces in a view, outermost first."""
    if replaced := _request_aliases.get():
        _request_aliases.set(())
    return replaced


def watch_unlisted(alias: str) -> None:
    """Warn if a statement inside a block goes to a database that was added at run time."""
    if alias in _known_aliases or alias not in connections.settings or not aliases():
        return
    if alias not in aliases() and transaction_events.group_of(connections[aliases()[0]]):
        warn_if_added_late(alias)


def warn_if_added_late(alias: str) -> None:
    """Log a warning, once, if the alias was not in DATABASES when the process started."""
    if alias not in _known_aliases:
        _known_aliases.add(alias)
        logger.warning(
            "Database %r was added at run time. atomic() does not span it, and a process that "
            "lacks the alias cannot recover a distributed_atomic() that wrote to it. Put it in "
            "DATABASES and COORDINATION['ATOMIC_DATABASES'] in the settings, and restart every "
            "process.",
            alias,
        )


def has_own_transaction(connection: Any) -> bool:
    """Return whether the connection has a transaction open, other than that of a `TestCase`."""
    return database.has_transaction(connection) and not testcase.wraps_directly(connection)


def apply_settings() -> None:
    """Exempt migrations, and apply the setting to ATOMIC_REQUESTS, if the project has it."""
    _known_aliases.update(settings.DATABASES)
    if _is_set():
        patches.around_schema_changes(_changing_schema)
        patches.wrap_make_view_atomic(_make_view_atomic)
        connection_created.connect(_watch_waits)
        if apps.ready:  # a test has changed the settings, and may have its sessions already
            _watch_waits()


def load_recovery() -> None:
    """Import what the first connection needs, which may be opened under a call's short deadline."""
    if _is_set():
        from coordination.transactions.deciding import waiting_statements  # noqa: F401


def _watch_waits(**_: object) -> None:
    with suppress(ImproperlyConfigured):  # which the system checks report
        if len(aliases()) > 1 and apps.models_ready:
            # A project without the setting does not load recovery.
            from coordination.transactions.deciding import waiting_statements

            waiting_statements.watch(aliases())


def _is_set() -> bool:
    return bool(_raw_values())


def _is_appended(alias: str) -> bool:
    """Return whether the alias is in the setting now, although it was not when that was read."""
    return any(isinstance(value, Collection) and alias in value for value in _raw_values())


def _raw_values() -> list[object]:
    options = validators.single(getattr(settings, "COORDINATION", None))
    if not isinstance(options, Mapping):
        return []
    return [value for key, value in options.items() if validators.match(key, ["ATOMIC_DATABASES"])]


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
    if wrapped is copy:
        return view
    if not exempt.isdisjoint(aliases()):
        return wrapped
    # Django wraps the view in the order of DATABASES, so the last alias is the outermost.
    options = reversed(connections.settings.items())
    replaced = [alias for alias, each in options if each["ATOMIC_REQUESTS"] and alias in aliases()]
    return update_wrapper(partial(_call_view, wrapped, replaced), wrapped)


def _call_view(view: Callable[..., Any], replaced: list[str], /, *args: Any, **kwargs: Any) -> Any:
    token = _request_aliases.set(replaced)
    try:
        return view(*args, **kwargs)
    finally:
        _request_aliases.reset(token)
