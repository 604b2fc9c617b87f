"""Tests whether the server behind a handler's error has an outage."""

import logging
import os
import shutil
from contextlib import closing, suppress
from dataclasses import dataclass
from traceback import walk_tb
from typing import Final

import django.db
from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper

from coordination import conf, runtime
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    is_outage,
)
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.connections.django_db.errors import close_if_standby
from coordination.connections.django_db.lifecycle import without_pool
from coordination.connections.error_origins import causes, database_of
from coordination.exceptions import CoordinationError, HandlerTimeout, TransactionAborted
from coordination.kernel.settings.values import DATABASE
from coordination.queues.core.outage_rules import ServerRef
from coordination.runtime import clock, upcalls
from coordination.transactions.core.types import BLOCK_PARTICIPANT

logger = logging.getLogger(__name__)

PROBE_S: Final = 5.0
REMEMBER_S = 0.5
"""How long a failed probe holds for all messages, so that a backlog opens few connections."""
REMEMBER_FACTOR = 4
"""A slow probe holds for this many times its duration, which leaves its thread to other work."""
TRIAL_BYTES: Final = 1_000_000
_TRIAL_WRITE: Final = """
CREATE TEMPORARY TABLE concord_trial_write ON COMMIT DROP
AS SELECT repeat('x', 1000) FROM generate_series(1, 1000)"""
_IS_READ_ONLY: Final = {
    "postgresql": "SELECT current_setting('transaction_read_only')::boolean",
    "mysql": "SELECT @@global.read_only",
    "sqlite": "PRAGMA query_only",
}


@dataclass(slots=True)
class _FailedProbe:
    kind: ErrorKind
    valid_until: float


_failed_probes: dict[ServerRef, _FailedProbe] = {}
runtime.register(reset=_failed_probes.clear)


def find_outage(
    raised: BaseException, *, tries_write: bool, atomic: str | None
) -> ServerRef | None:
    """Return the server behind `raised` or an error that it replaced, if a probe finds it down.

    Call this in the handler's thread. `atomic` is a database that is known to be no replica.
    """
    errors = causes(raised, with_context=True)
    suspects = [_server_of(error) for error in errors]
    if isinstance(raised, HandlerTimeout):  # a silent database raises no error of its own
        suspects += [ServerRef("database", name) for name in map(_awaited_database, errors) if name]
    for server in dict.fromkeys(filter(None, suspects)):
        drop_read_only_sessions()
        if is_down(server, tries_write=tries_write, atomic=atomic):
            return server
        logger.warning("A handler's call to %s failed, but a probe finds no outage.", server)
    return None


def has_caused(server: ServerRef, raised: BaseException) -> bool:
    """Return whether `raised` is the server's error, or was raised `from` that."""
    return server in map(_server_of, causes(raised))


def is_down(server: ServerRef, *, tries_write: bool, atomic: str | None) -> bool:
    """Return whether the server is unreachable, read-only or, with `tries_write`, full."""
    found = _probe(server, tries_write=tries_write)
    if found is ErrorKind.READ_ONLY:  # which is a replica's normal state
        return server.alias == atomic or server.alias in _primaries()
    return found is not None


def drop_read_only_sessions() -> None:
    """Close this thread's read-only sessions, which can outlast their database's outage."""
    for connection in connections.all(initialized_only=True):
        session = connection.connection if connection.vendor == "postgresql" else None
        if session is not None and not (session.closed or connection.in_atomic_block):
            close_if_standby(connection)


def _server_of(error: BaseException) -> ServerRef | None:
    """Return the server that has raised `error`, if an outage could explain that."""
    if isinstance(error, TransactionAborted):
        _, is_database, alias = (error.participant or "").partition(BLOCK_PARTICIPANT)
        return ServerRef("database", alias) if is_database else None
    if not (isinstance(error, DATABASE_ERRORS) and is_outage(error)):
        return None
    named = error.store if isinstance(error, CoordinationError) else None
    alias = database_of(error) or named or ""
    store = conf.current().stores.get(alias)
    # A store and a database can have the same alias.
    is_from_database = any(isinstance(cause, django.db.Error) for cause in causes(error))
    if alias in connections and (store is None or is_from_database):
        return ServerRef("database", alias)
    if store is not None and store.backend == DATABASE:
        return ServerRef("database", store.using)
    if store is not None:
        return ServerRef("store", alias)
    if alias.startswith("cache "):
        return ServerRef("cache", alias.removeprefix("cache "))
    return None


def _awaited_database(error: BaseException) -> str | None:
    """Return the alias of the connection that the code was waiting for when `error` cut it off."""
    for frame, _ in walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith("django.db."):
            owner = frame.f_locals.get("self")
            connection = owner.db if isinstance(owner, CursorWrapper) else owner
            if isinstance(connection, BaseDatabaseWrapper):
                return connection.alias
    return None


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


def _probe(server: ServerRef, *, tries_write: bool) -> ErrorKind | None:
    """Return the kind of the server's outage, or None."""
    started = clock.monotonic()
    last = _failed_probes.get(server)
    if last is not None:
        if started < last.valid_until:
            return last.kind
        last.valid_until = started + PROBE_S  # a silent server must not hold up every thread
    kind = _probe_now(server, tries_write=tries_write)
    if kind is None:
        _failed_probes.pop(server, None)
        return None
    if server not in _failed_probes:
        logger.warning("A probe finds %s %s.", server, kind.name.lower().replace("_", "-"))
    now = clock.monotonic()
    valid_s = max(REMEMBER_S, REMEMBER_FACTOR * min(now - started, PROBE_S))
    _failed_probes[server] = _FailedProbe(kind, now + valid_s)
    return kind


def _probe_now(server: ServerRef, *, tries_write: bool) -> ErrorKind | None:
    try:
        if server.kind != "database":
            upcalls.ping_store(server.kind, server.alias)
            return None
        with (
            closing(without_pool(server.alias)) as connection,
            custom_deadline(connection, PROBE_S),
        ):
            if _is_read_only(connection):
                return ErrorKind.READ_ONLY
            return ErrorKind.FULL if tries_write and _is_full(connection) else None
    except (*DATABASE_ERRORS, CoordinationError) as error:
        return classify(error) if is_outage(error) else None


def _is_full(connection: BaseDatabaseWrapper) -> bool:
    """Return whether SQLite's disk is full. A full PostgreSQL raises its error instead."""
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute(_TRIAL_WRITE)
    elif connection.vendor == "sqlite":
        with suppress(OSError):  # the name is a URI
            return shutil.disk_usage(connection.settings_dict["NAME"]).free < TRIAL_BYTES
    return False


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
