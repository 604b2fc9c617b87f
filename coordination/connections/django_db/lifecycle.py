"""Manages the Django database connections that Concord's own threads use.

It closes broken or expired connections between calls, as Django does between requests, and returns
pooled ones to their pool. It can also open a connection that bypasses the pool.
"""

import select
from contextlib import suppress
from functools import cache
from typing import Any
from weakref import WeakSet

import django.db
from django.db import connections
from django.db.backends.base.base import NO_DB_ALIAS, BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from coordination.connections import psycopg_patches
from coordination.connections.database_errors import is_outage
from coordination.connections.django_db import patches
from coordination.connections.django_db.errors import discard
from coordination.connections.read_only_sessions import is_read_only, must_replace
from coordination.runtime import clock, testmode

POOLING_PACKAGES = ("dj_db_conn_pool.", "django_db_geventpool.")
"""The module prefixes of third-party database backends that have their own connection pools.

The packages are django-db-connection-pool and django-db-geventpool.
"""
POOL_OPTIONS = ("pool", "MAX_CONNS", "REUSE_CONNS")
POOL_ATTRIBUTES = ("pool", "get_new_connection", "_set_autocommit", "_close", "close")
KEEP_S = 10.0

_persistent: WeakSet[BaseDatabaseWrapper] = WeakSet()
"""During tests: the connections that CONN_MAX_AGE keeps open in Concord's threads."""
_SEPARATE = "concord_is_separate"


def close_old_connections() -> None:
    """Call Django's `close_old_connections`, and also close connections to a read-only standby.

    After a failover, the old primary may be a standby. It still responds, so Django would consider
    a connection to it healthy and keep it.
    """
    for connection in connections.all(initialized_only=True):
        expire_if_read_only(connection)
    django.db.close_old_connections()


def reuse_connections() -> None:
    """Like `close_old_connections`, but let a CONN_MAX_AGE of 0 mean `KEEP_S`.

    Django's default would cost a consumer a new connection for each message. A connection that the
    server has ended is closed, so that keeping it fails no handler.
    """
    for connection in connections.all(initialized_only=True):
        if patches.session_of(connection) is None or is_pooled(connection):
            continue
        options, close_at = connection.settings_dict, connection.close_at
        # Without autocommit, closing is what rolls back a handler's uncommitted writes.
        is_default = options["CONN_MAX_AGE"] == 0 and options["AUTOCOMMIT"]
        state = patches.state_of(connection)
        if is_default and close_at not in (None, state.extended_close_at):
            state.extended_close_at = connection.close_at = (close_at or 0) + KEEP_S
            vars(connection)["health_check_enabled"] |= connection.vendor != "postgresql"
        if connection.vendor == "postgresql" and may_have_ended(connection.connection):
            connection.errors_occurred = True  # Django then tests it
    close_old_connections()


def may_have_ended(raw: Any) -> bool:
    """Return whether an idle session is closed or has input, which the server sends to end it."""
    if raw.closed:
        return True
    poller = select.poll()
    poller.register(raw.fileno(), select.POLLIN)
    return bool(poller.poll(0))


def release_connections() -> None:
    """Close this thread's broken or expired connections, and return pooled ones to their pool.

    Never raises. Concord's threads run this before and after each call, as Django does around a
    request. SQLite files stay open: they use no server resources, and reopening costs more than a
    call.
    """
    for connection in connections.all(initialized_only=True):
        if patches.session_of(connection) is not None and connection.vendor != "sqlite":
            # The call has its result, and an error here means that the connection is gone anyway.
            with suppress(django.db.Error):
                expire_if_read_only(connection)
                connection.close_if_unusable_or_obsolete()
            if patches.session_of(connection) is not None and testmode.active():
                _persistent.add(connection)


def return_pooled_connections() -> None:
    """Return this thread's pooled connections to Django's pools, before the thread starts a wait.

    Connections that are not pooled, or are inside `atomic()`, stay open.
    """
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block and holds_pooled(connection):
            with suppress(django.db.Error):
                expire_if_read_only(connection)
                connection.close_if_unusable_or_obsolete()  # with a pool, CONN_MAX_AGE is 0


def reconnect_after(error: BaseException, *, using: str) -> None:
    """Make this thread's next query use a new session if `error` reports an outage.

    A session that began while its database was read-only stays read-only, and after a failover the
    same address may lead to the new primary. A session with an open transaction is only marked as
    expired, so that it is closed after the request or the message.
    """
    connection = connections[using]
    if not is_outage(error):
        return
    if connection.in_atomic_block or (connection.connection and not connection.autocommit):
        connection.close_at = 0.0
        if holds_pooled(connection):
            psycopg_patches.expire_in_pool(connection.connection)
        return
    with suppress(django.db.Error):
        if connection.vendor == "postgresql":
            discard(connection)
        else:
            connection.close()


def holds_pooled(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this connection object has taken a connection from Django's pool."""
    return getattr(patches.session_of(connection), "_pool", None) is not None


def is_pooled(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the connection uses a pool: Django's own, or that of a third-party backend.

    If so, `close()` returns the connection to the pool instead of closing it.
    """
    backend: Any = type(connection)
    return bool(connection.settings_dict["OPTIONS"].get("pool")) or _unpooled(backend) is not None


def has_pools() -> bool:
    """Return whether any database uses Django's connection pool."""
    return any(each["OPTIONS"].get("pool") for each in connections.settings.values())


def without_pool(using: str) -> BaseDatabaseWrapper:
    """Return a new connection object that uses neither Django's pool nor a third-party pool.

    Use it when a thread needs a second connection while it holds one. If all holders of pooled
    connections requested another from the pool, they would deadlock.
    """
    connection = connections.create_connection(using)
    connection.settings_dict = settings_without_pool(connection)
    vars(connection)[_SEPARATE] = True
    backend: Any = type(connection)
    if connection.vendor == "postgresql" and (unpooled := _unpooled(backend)) is not None:
        patches.set_backend_class(connection, unpooled)
    return connection


def is_separate(connection: BaseDatabaseWrapper) -> bool:
    """Return whether `without_pool` has made this connection object."""
    return _SEPARATE in vars(connection)


def settings_without_pool(connection: BaseDatabaseWrapper) -> dict[str, Any]:
    """Return a copy of the connection's settings without the options of a pool."""
    configured = connection.settings_dict["OPTIONS"]
    options = {name: value for name, value in configured.items() if name not in POOL_OPTIONS}
    return {**connection.settings_dict, "OPTIONS": options}


@cache
def _unpooled(backend: type[BaseDatabaseWrapper]) -> type[BaseDatabaseWrapper] | None:
    """Return a subclass of `backend` that bypasses its third-party pool, or None if it has none."""
    if not _has_own_pool(backend):
        return None
    wrappers = (each for each in backend.__mro__ if issubclass(each, BaseDatabaseWrapper))
    plain = next(each for each in wrappers if not _has_own_pool(each))
    attributes = {name: getattr(plain, name) for name in POOL_ATTRIBUTES}
    return type(backend.__name__, (backend,), attributes)


def _has_own_pool(backend: type[BaseDatabaseWrapper]) -> bool:
    return any(each.__module__.startswith(POOLING_PACKAGES) for each in backend.__mro__)


def expire_if_read_only(connection: BaseDatabaseWrapper, *, has_failed: bool = False) -> None:
    """Close a read-only PostgreSQL session if it must be replaced, except inside `atomic()`."""
    if connection.vendor != "postgresql" or connection.in_atomic_block:
        return
    raw = connection.connection
    if raw is None or raw.closed or not is_read_only(raw):
        return
    # The error alone is not enough, because Django forgets it when `atomic()` rolls back.
    now = clock.monotonic()
    since = vars(raw).setdefault("concord_read_only_since", now)
    if must_replace(kept_s=now - since, has_failed=has_failed or connection.errors_occurred):
        discard(connection)


def close_persistent() -> None:
    """Between tests, close the connections that Concord's idle threads have kept open."""
    while _persistent:
        idle = _persistent.pop()
        idle.inc_thread_sharing()
        try:
            idle.close()
        finally:
            idle.dec_thread_sharing()


def _close_before_test_database_is_dropped(*, connection: BaseDatabaseWrapper, **_: Any) -> None:
    # Django makes this connection to clone or drop a test database, which must then be unused.
    if connection.alias == NO_DB_ALIAS:
        close_persistent()


connection_created.connect(_close_before_test_database_is_dropped)
