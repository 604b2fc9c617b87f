"""The isolation level of the transactions on one of Django's PostgreSQL connections.

A project sets the level in one of two ways. `isolation_level` in OPTIONS applies to `atomic()`
blocks. PostgreSQL's `default_transaction_isolation` applies to single statements as well. The
server does not announce that default on connect, so Concord queries it along with the first
statements that it sends on a connection.
"""

from typing import Any
from weakref import WeakKeyDictionary

import psycopg
from django.db import connections

SET_READ_COMMITTED = "SET transaction_isolation = 'read committed'"
"""The SQL that selects READ COMMITTED for one transaction.

Unlike SET TRANSACTION, it causes no warning when there was no BEGIN.
"""
SHOW_DEFAULT = "SHOW default_transaction_isolation"

# PostgreSQL treats READ UNCOMMITTED as READ COMMITTED.
_READ_COMMITTED = ("read committed", "read uncommitted")

_defaults: WeakKeyDictionary[psycopg.Connection[Any], bool] = WeakKeyDictionary()


def default_is_read_committed(raw: psycopg.Connection[Any]) -> bool | None:
    """Return whether the session's default isolation level is READ COMMITTED; None if unknown."""
    return _defaults.get(raw)


def remember_default(raw: psycopg.Connection[Any], level: str) -> None:
    """Cache whether the session's default isolation level, `level`, is READ COMMITTED."""
    _defaults[raw] = level in _READ_COMMITTED


def forget_default(raw: psycopg.Connection[Any]) -> None:
    """Discard the session's cached default isolation level, because it may have changed."""
    _defaults.pop(raw, None)


def atomic_is_read_committed(using: str) -> bool | None:
    """Return whether `atomic()` blocks on the database `using` run at READ COMMITTED.

    Return None if the level is not known. Does no I/O.
    """
    connection = connections[using]
    level = connection.settings_dict["OPTIONS"].get("isolation_level")
    if level is not None:
        return bool(level <= psycopg.IsolationLevel.READ_COMMITTED)
    return None if connection.connection is None else _defaults.get(connection.connection)
