"""The schema that django-tenants has selected on each of a thread's database connections.

django-tenants keeps the tenant on Django's connection object, which belongs to one thread, so
work that moves to another thread or process has to take the tenant along. The package is
optional: its backend is recognized by its `set_tenant` method.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.utils import load_backend

from coordination.connections.django_db import patches
from coordination.connections.django_db.async_connection_thread import (
    blocks_orm_thread,
    is_in_request,
    outside_event_loop,
)
from coordination.exceptions import InvalidArgument


@dataclass(frozen=True, slots=True)
class TenantSelection:
    """The tenant selected on one connection, as the arguments of django-tenants' `set_tenant`."""

    tenant: Any
    include_public: bool


Tenants = Mapping[str, TenantSelection]
"""The selected tenant of each database alias. An alias that is missing uses the public schema."""


@cache
def aliases() -> tuple[str, ...]:
    """Return the database aliases that use the backend of django-tenants; none in most projects."""
    return tuple(alias for alias in connections if _has_tenants(alias))


def _has_tenants(alias: str) -> bool:
    try:
        backend = load_backend(connections.settings[alias]["ENGINE"])
    except ImproperlyConfigured:  # its driver is not installed, so nothing uses the alias
        return False
    return hasattr(backend.DatabaseWrapper, "set_tenant")


def public_schema() -> str:
    """Return the name of the schema that holds the tables of SHARED_APPS."""
    return getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def reach_public_schema(connection: Any) -> None:
    """Make django-tenants set the connection's `search_path`, so that Concord's tables are found.

    django-tenants sets the path only when a cursor is created, and Concord's raw SQL bypasses
    Django's cursors. This matters only if PUBLIC_SCHEMA_NAME is not "public", or if the session is
    shared and may still have another thread's path.
    """
    # django-tenants sets the path for each cursor. Until then only "public" is on it.
    is_shared = patches.state_of(connection).loan is not None
    if not connection.search_path_set_schemas and (is_shared or public_schema() != "public"):
        connection.cursor().close()


def current() -> Tenants:
    """Return the tenants that are selected in this thread, or in this asyncio task."""
    if not aliases():
        return {}
    # Creating a connection object here would make the tasks that this one starts share it.
    existing: Sequence[Any] = connections.all(initialized_only=True)
    return {
        each.alias: TenantSelection(each.tenant, each.include_public_schema)
        for each in existing
        if each.alias in aliases() and each.schema_name != public_schema()
    }


async def acurrent() -> Tenants:
    """Return the django-tenants tenants that apply to the calling coroutine.

    Three places are checked in order, and the first that has a non-public tenant applies: the
    coroutine itself, the thread that runs its ORM calls (where middleware selects the tenant), and
    the code around `asyncio.run()`.
    """
    if not aliases():
        return {}
    if own := current():
        return own
    if blocks_orm_thread():
        return _thread_tenants()
    orm_tenants = await sync_to_async(current)()
    return orm_tenants if orm_tenants or is_in_request() else _thread_tenants()


def _thread_tenants() -> Tenants:
    with outside_event_loop():
        return current()


@contextmanager
def activated(tenants: Tenants) -> Iterator[None]:
    """Activate these django-tenants tenants during the block, then restore the previous ones.

    A database alias that is not in `tenants` uses the public schema during the block.
    """
    if not aliases():
        yield
        return
    previous = current()
    _select(tenants)
    try:
        yield
    finally:
        _select(previous)


def schemas() -> dict[str, str]:
    """Return the current tenant's schema name for each database alias.

    The result is stored with deferred work, so that another process can select the same tenants.
    """
    return {alias: each.tenant.schema_name for alias, each in current().items()}


def resolve(stored: Mapping[str, str]) -> Tenants:
    """Load the tenants for the schema names that `schemas()` returned, possibly in another process.

    Raises InvalidArgument if a schema no longer exists: PostgreSQL would silently use the public
    one instead.
    """
    selected, resolved = current(), {}
    for alias, schema in stored.items():
        if alias in selected and selected[alias].tenant.schema_name == schema:
            resolved[alias] = selected[alias]
        else:
            resolved[alias] = TenantSelection(_load(alias, schema), include_public=True)
    return resolved


def _load(alias: str, schema: str) -> Any:
    if alias not in aliases():
        raise InvalidArgument(
            f"Cannot run a task or transaction for tenant {schema!r}: in this process, database "
            f"{alias!r} does not use the backend of django-tenants. Give this process the same "
            "DATABASES setting as the web servers.",
            store=alias,
        )
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_namespace WHERE nspname = %s", [schema])
        if cursor.fetchone() is None:
            raise InvalidArgument(
                f"Cannot run a task or transaction for tenant {schema!r}: database {alias!r} has "
                "no such schema. Restore the schema, or discard the task or transaction.",
                store=alias,
            )
    utils = import_module("django_tenants.utils")
    rows = utils.get_tenant_model()._base_manager.using(utils.get_tenant_database_alias())
    # schema_context() also takes a schema that has no row.
    fake = import_module("django_tenants.postgresql_backend.base").FakeTenant
    return rows.filter(schema_name=schema).first() or fake(schema)


def _select(tenants: Tenants) -> None:
    selected = current()
    for alias in selected.keys() | tenants.keys():
        connection: Any = connections[alias]
        if (selection := tenants.get(alias)) is None:
            connection.set_schema_to_public()
        else:
            connection.set_tenant(selection.tenant, selection.include_public)
