"""Resets the clients that Concord shares with the project: Django's, psycopg's and Celery's.

Concord's calls open Django's database connections and Celery's broker connections. Neither library
notices a plain fork, or a `patch_all()` that comes after it was imported.
"""

import os
import selectors
import threading
import weakref
from typing import Any

from asgiref.local import Local
from celery import _state
from django.core.signals import request_started
from django.db import connections
from django.db.backends.signals import connection_created
from kombu import pools
from psycopg import waiting

from coordination import runtime

_opened_by: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
"""The pid that connected each of Django's PostgreSQL wrappers, and that opened each pool."""
_inherited: list[object] = []
"""The parent's connections and pools. Their finalizers must not run in a child."""


def _note_connection(*, connection: Any, **_: Any) -> None:
    if connection.vendor == "postgresql":
        _opened_by[connection] = os.getpid()
        if (pool := getattr(connection, "pool", None)) is not None:
            _opened_by.setdefault(pool, os.getpid())


def _drop_inherited_connections() -> None:
    """Make the child open its own connections to PostgreSQL, outside of `atomic()`."""
    inherited = {each for each, pid in list(_opened_by.items()) if pid != os.getpid()}
    for wrapper in inherited:
        if not hasattr(wrapper, "vendor"):
            continue
        pools_by_alias: Any = getattr(wrapper, "_connection_pools", {})
        if (pool := pools_by_alias.get(wrapper.alias)) in inherited:
            pool._closed = True  # `close()` would end the parent's sessions
            _inherited.append(pools_by_alias.pop(wrapper.alias))
        if wrapper.connection is not None and wrapper.autocommit and not wrapper.in_atomic_block:
            _close_socket(wrapper.connection)
            wrapper.connection = None
            if hasattr(wrapper, "search_path_set_schemas"):  # as django-tenants does in `close()`
                wrapper.search_path_set_schemas = None


def _close_socket(connection: Any) -> None:
    """Close only this process's descriptor, so that the session still ends with the parent."""
    _inherited.append(connection)
    if not connection.closed:
        # The number stays taken: an old cursor must not write to whatever would get it next.
        null = os.open(os.devnull, os.O_RDWR)
        os.dup2(null, connection.fileno(), inheritable=False)
        os.close(null)


def _drop_broker_connections() -> None:
    """Do what Celery does only in a child of `multiprocessing`."""
    pools.connections.clear()
    pools.producers.clear()
    for app in list(_state._get_active_apps()):  # type: ignore[attr-defined]
        app._pool = None
        if "amqp" in vars(app):
            app.amqp._producer_pool = None


def _make_connections_greenlet_local() -> None:
    """Give each greenlet its own database connections, as `patch_all()` before any import does."""
    existing = connections.all(initialized_only=True)
    connections._connections = Local(thread_critical=True)  # type: ignore[attr-defined]
    for wrapper in existing:
        wrapper._thread_ident = threading.get_ident()  # type: ignore[attr-defined]
        connections[wrapper.alias] = wrapper


def _make_psycopg_cooperative() -> None:
    """Choose again what psycopg chose on import: its C wait function blocks every greenlet."""
    waiting.DefaultSelector = selectors.DefaultSelector  # type: ignore[attr-defined]
    if "PSYCOPG_WAIT_FUNC" not in os.environ:
        waiting.wait = waiting.wait_poll


def _check_fork(**_: Any) -> None:
    runtime.check_fork()


runtime.register(after_fork=_drop_inherited_connections)
runtime.register(reset=_drop_broker_connections)
runtime.register(after_patch=_make_connections_greenlet_local)
runtime.register(after_patch=_make_psycopg_cooperative)
connection_created.connect(_note_connection, dispatch_uid=__name__)
# A worker of uWSGI closes the master's sockets at its first request, even if that needs no Concord.
request_started.connect(_check_fork, dispatch_uid=__name__)
