"""Resets Django's, psycopg's and Celery's connections after a fork or gevent's monkey-patching.

Concord's calls open Django's database connections and Celery's broker connections. Neither library
notices a plain fork, or a `patch_all()` that comes after it was imported.
"""

import os
import weakref
from typing import Any

from django.core.signals import request_started
from django.db.backends.signals import connection_created

from coordination import runtime
from coordination.connections import psycopg_patches
from coordination.connections.celery import patches as celery_patches
from coordination.connections.django_db import patches

_opened_by: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
"""The id of the process that opened each of Django's PostgreSQL connections and pools.

A forked child uses this to recognize those that it inherited.
"""
_inherited: list[object] = []
"""The database connections and pools that a forked child inherited from its parent.

They are kept here so that garbage collection does not run their finalizers in the child.
"""


def note_connection(*, connection: Any, **_: Any) -> None:
    """Record that this process owns the session of Django's `connection`."""
    if connection.vendor == "postgresql":
        _opened_by[connection] = os.getpid()
        psycopg_patches.set_alias(connection.connection, connection.alias)
        if (pool := getattr(connection, "pool", None)) is not None:
            _opened_by.setdefault(pool, os.getpid())


def _drop_inherited_connections() -> None:
    """Drop the PostgreSQL connections and pools that a forked child inherited from its parent.

    The child then opens its own on first use. A connection that is inside `atomic()`, or has
    autocommit off, is left as it is.
    """
    inherited = {each for each, pid in list(_opened_by.items()) if pid != os.getpid()}
    for wrapper in inherited:
        if not hasattr(wrapper, "vendor"):
            continue
        if (pool := patches.detach_inherited_pool(wrapper, inherited)) is not None:
            psycopg_patches.mark_pool_closed(pool)
            _inherited.append(pool)
        if not wrapper.in_atomic_block and wrapper.connection is not None and wrapper.autocommit:
            close_socket(wrapper.connection)
            patches.drop_session(wrapper)


def close_socket(connection: Any) -> None:
    """Close a forked child's copy of a PostgreSQL socket, without ending the parent's session.

    If the child kept the socket open, the session would outlive the parent.
    """
    _inherited.append(connection)
    if not connection.closed:
        # Keep the descriptor number in use, or an old cursor could write to the next file that gets
        # it.
        null = os.open(os.devnull, os.O_RDWR)
        os.dup2(null, connection.fileno(), inheritable=False)
        os.close(null)


def _check_fork(**_: Any) -> None:
    runtime.check_fork()


runtime.register(after_fork=_drop_inherited_connections)
runtime.register(reset=celery_patches.drop_broker_connections)
runtime.register(before_patch=patches.resolve_uninstalled_admin_site)
runtime.register(after_patch=patches.make_connections_greenlet_local)
runtime.register(after_patch=psycopg_patches.make_cooperative)
connection_created.connect(note_connection, dispatch_uid=__name__)
# A uWSGI worker closes the master's sockets on its first request, even one that does not use
# Concord.
request_started.connect(_check_fork, dispatch_uid=__name__)
