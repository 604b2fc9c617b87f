"""Write-back with django-tenants: each key is read from and flushed to its own tenant's schema.

The pending writes of all tenants share one log (the journal), and any process may flush it. The
schema must therefore be parsed from the cache key, which is possible only for keys that
django-tenants' own KEY_FUNCTION built.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.conf import settings
from django.db import connections, models

from coordination.connections.django_db import tenants

KEY_FUNCTION = "django_tenants.cache.make_key"
_EXISTS = """
SELECT 1 FROM pg_namespace n WHERE nspname = %(schema)s AND (
    %(table)s = ''
    OR EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname = %(table)s)
)
"""


def key_layout(key_func: object, key_prefix: str) -> re.Pattern[str] | None:
    """Return a regex that splits a Redis key name into the groups `schema` and `key`.

    Return None unless `key_func` is django-tenants' KEY_FUNCTION.
    """
    path = f"{getattr(key_func, '__module__', '')}.{getattr(key_func, '__name__', '')}"
    if path != KEY_FUNCTION:
        return None
    return re.compile(f"(?P<schema>.+?):{re.escape(str(key_prefix))}:[^:]*:(?P<key>.*)", re.DOTALL)


def is_per_tenant(model: type[models.Model], using: str) -> bool:
    """Return whether each tenant has its own table for the model."""
    if using not in tenants.aliases():
        return False
    entries = set(getattr(settings, "TENANT_APPS", ()))
    for name, tenant_type in getattr(settings, "TENANT_TYPES", {}).items():
        if name != tenants.public_schema():
            entries.update(tenant_type["APPS"])
    app = model._meta.app_config
    return not entries.isdisjoint((app.name, f"{type(app).__module__}.{type(app).__name__}"))


@contextmanager
def use_schema(schema: str | None, using: str) -> Iterator[None]:
    """Run the block in `schema`, or in the current schema if it is None."""
    connection: Any = connections[using]
    if schema is None or using not in tenants.aliases() or connection.schema_name == schema:
        yield
        return
    previous = connection.tenant, connection.include_public_schema
    connection.set_schema(schema)
    try:
        yield
    finally:
        connection.set_tenant(*previous)


def check_exists(schema: str, using: str, *, table: str) -> None:
    """Raise LookupError if the tenant's schema is missing, or lacks `table` when one is given.

    Without this check, the flusher would mistake the database's own error for an outage, and one
    missing table would stop the flushing of every tenant.
    """
    if using not in tenants.aliases():
        return
    with connections[using].cursor() as cursor:
        cursor.execute(_EXISTS, {"schema": schema, "table": table})
        if cursor.fetchone() is None:
            what = f"has no table {table!r}" if table else "does not exist"
            raise LookupError(f"the schema {schema!r} {what}")
