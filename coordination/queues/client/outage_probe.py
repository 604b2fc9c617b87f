"""Tests whether an outage explains a handler's error."""

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final, NamedTuple

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import conf
from coordination.connections import sqlstates
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    is_outage,
    sqlstate_of,
)
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.connections.django_db.errors import close_if_standby
from coordination.connections.django_db.lifecycle import without_pool
from coordination.exceptions import StoreUnavailable, TransactionAborted
from coordination.kernel.settings.values import DATABASE
from coordination.queues.core.outage_rules import OutageEvidence
from coordination.runtime import clock

PROBE_S: Final = 5.0
REMEMBER_S = 0.5
"""How long a failed probe holds for all messages, so that a backlog opens few connections."""
_IS_READ_ONLY: Final = {
    "postgresql": "SELECT current_setting('transaction_read_only')::boolean",
    "mysql": "SELECT @@global.read_only",
    "sqlite": "PRAGMA query_only",
}

_failed_probes: dict[str, tuple[float, ErrorKind]] = {}


class OutageFinding(NamedTuple):
    """The error that an outage may have caused, and the database if a probe confirms that."""

    error: BaseException
    evidence: OutageEvidence
    database: str | None = None


def find_outage(raised: BaseException, *, written: str | None) -> OutageFinding | None:
    """Return None if `raised` is the handler's own failure. Call this in the handler's thread.

    `written` is a database that is known to be no replica.
    """
    for error in _causes(raised):
        if isinstance(error, DATABASE_ERRORS) and is_outage(error):
            return _examine(error, written)
        if isinstance(error, TransactionAborted):  # as when a database fails in a shared commit
            for alias in conf.current().atomic_databases:
                if _probe(alias) is not None:
                    return OutageFinding(error, OutageEvidence.CONFIRMED, alias)
    return None


def is_still_down(alias: str) -> bool:
    """Return whether a confirmed outage of the database goes on."""
    state = _probe(alias)
    return alias in _primaries() if state is ErrorKind.READ_ONLY else state is not None


def drop_read_only_sessions() -> None:
    """Close this thread's read-only sessions, which can outlast their database's outage."""
    for connection in connections.all(initialized_only=True):
        session = connection.connection if connection.vendor == "postgresql" else None
        if session is not None and not (session.closed or connection.in_atomic_block):
            close_if_standby(connection)


def _examine(error: BaseException, written: str | None) -> OutageFinding | None:
    if sqlstate_of(error) == sqlstates.OUT_OF_MEMORY:  # usually the statement's own size or locks
        return OutageFinding(error, OutageEvidence.GONE)
    kind = classify(error)
    if kind is ErrorKind.FULL or _is_from_another_store(error):
        return OutageFinding(error, OutageEvidence.UNTESTABLE)
    primaries = _primaries() | ({written} if written else set())
    failed = {
        connection.alias
        for connection in connections.all(initialized_only=True)
        if connection.errors_occurred
    }
    for alias in [*sorted(primaries), *sorted(failed - primaries)]:
        if _probe(alias) is not kind:
            continue
        if kind is ErrorKind.READ_ONLY and alias not in primaries:
            return None  # the handler has written to a replica
        return OutageFinding(error, OutageEvidence.CONFIRMED, alias)
    if error.__cause__ is None:
        return None  # no driver has reported it
    return OutageFinding(error, OutageEvidence.GONE)


def _causes(error: BaseException) -> Iterator[BaseException]:
    found = [error]
    for current in found:
        yield current
        members = current.exceptions if isinstance(current, BaseExceptionGroup) else ()
        for cause in (current.__cause__, *members):
            if cause is not None and cause not in found:
                found.append(cause)


def _is_from_another_store(error: BaseException) -> bool:
    if not isinstance(error, StoreUnavailable):
        return False
    store = conf.current().stores.get(error.store or "")
    return store is not None and store.backend != DATABASE


def _primaries() -> set[str]:
    """Return the databases that the project's settings send writes to."""
    settings = conf.current()
    aliases = {DEFAULT_DB_ALIAS, *settings.atomic_databases}
    aliases |= {store.using for store in settings.stores.values() if store.backend == DATABASE}
    for model in apps.get_models():
        if model._meta.managed:
            with suppress(Exception):  # the project's router may need a hint or a request
                aliases.add(router.db_for_write(model))
    return aliases & set(connections)


def _probe(alias: str) -> ErrorKind | None:
    """Return the kind of the database's outage, as a new session finds it, or None."""
    until, kind = _failed_probes.get(alias, (0.0, None))
    if clock.monotonic() < until:
        return kind
    try:
        with closing(without_pool(alias)) as connection, custom_deadline(connection, PROBE_S):
            kind = ErrorKind.READ_ONLY if _is_read_only(connection) else None
    except ImproperlyConfigured:  # such as an empty "default"
        return None
    except DATABASE_ERRORS as error:
        kind = classify(error) if is_outage(error) else None
    if kind is not None:
        _failed_probes[alias] = (clock.monotonic() + REMEMBER_S, kind)
    return kind


def _is_read_only(connection: BaseDatabaseWrapper) -> bool:
    with connection.cursor() as cursor:
        cursor.execute(_IS_READ_ONLY.get(connection.vendor, "SELECT 0"))
        if cursor.fetchone()[0] not in (0, "OFF"):
            return True
    if connection.vendor != "sqlite":
        return False
    # A trial write would lock the file.
    name = str(connection.settings_dict["NAME"])
    return "mode=ro" in name or (os.access(name, os.F_OK) and not os.access(name, os.W_OK))
