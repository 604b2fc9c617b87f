"""Finds the databases that a project writes to, and Concord's tables in them."""

from contextlib import suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination.connections.django_db import patches, testcase
from coordination.connections.django_db.deadlines import statement_deadline

_existing_tables: set[tuple[str, str, str]] = set()


def writable_aliases() -> list[str]:
    """Return the aliases that the project's code may write to, without connecting."""
    aliases = []
    for using, options in connections.settings.items():
        with suppress(ImproperlyConfigured):  # its driver is missing, so nothing uses it
            is_forbidden = testcase.forbids(connections[using])
            if not is_forbidden and not options["TEST"].get("MIRROR"):
                aliases.append(using)
    return aliases


def postgresql_aliases() -> list[str]:
    """Return those of `writable_aliases` that are on PostgreSQL."""
    return [using for using in writable_aliases() if connections[using].vendor == "postgresql"]


def has_table(using: str, table: str) -> bool:
    """Return whether the database has the table. Only a positive result is cached."""
    cache_key = (using, str(connections[using].settings_dict["NAME"]), table)
    if cache_key not in _existing_tables:
        connection = connections[using]
        with statement_deadline(using):
            exists = patches.run_unlogged(connection, _find_table, connection, table)
        if exists:
            _existing_tables.add(cache_key)
    return cache_key in _existing_tables


def _find_table(connection: Any, table: str) -> bool:
    with connection.cursor() as cursor:
        if connection.vendor != "postgresql":
            return table in connection.introspection.table_names(cursor)
        # The introspection of django-tenants lists only the current tenant's schema.
        cursor.execute("SELECT to_regclass(%s) IS NOT NULL", [table])
        return bool(cursor.fetchone()[0])


def defers_write_lock(alias: str) -> bool:
    """Return whether another writer makes a transaction fail that reads and then writes. No I/O."""
    connection = connections[alias]
    mode = connection.settings_dict["OPTIONS"].get("transaction_mode") or "DEFERRED"
    return connection.vendor == "sqlite" and str(mode).upper() == "DEFERRED"
