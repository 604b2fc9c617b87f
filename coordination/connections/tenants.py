"""The schema that django-tenants has selected on each of a thread's database connections.

django-tenants keeps the tenant on Django's connection object, which belongs to one thread, so
work that moves to another thread or process has to take the tenant along. The package itself is
never imported: its backend is recognized by its `set_tenant` method.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any

from asgiref.sync import SyncToAsync, sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.utils import load_backend

from coordination.connections.event_loop import outside_event_loop


@dataclass(frozen=True, slots=True)
class Selection:
    """The arguments of one `set_tenant` call."""

    tenant: Any
    include_public: bool


Tenants = Mapping[str, Selection]
"""By database alias. An alias that is missing is on the public schema."""


@cache
def aliases() -> tuple[str, ...]:
    """Return the aliases that use the backend of django-tenants; none in most projects."""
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
    """Put Concord's tables on the search path for SQL that bypasses Django's cursors."""
    # django-tenants sets the path for each cursor. Until then only "public" is on it.
    if not connection.search_path_set_schemas and public_schema() != "public":
        connection.cursor().close()


def current() -> Tenants:
    """Return the tenants that are selected in this thread, or in this asyncio task."""
    if not aliases():
        return {}
    # Creating a connection object here would make the tasks that this one starts share it.
    existing: list[Any] = connections.all(initialized_only=True)
    return {
        each.alias: Selection(each.tenant, each.include_public_schema)
        for each in existing
        if each.alias in aliases() and each.schema_name != public_schema()
    }


async def acurrent() -> Tenants:
    """Return the tenants of a coroutine.

    The first of these that is not public applies: the tenant selected in the coroutine itself, in
    the thread that runs its ORM calls (where middleware selects it), or around `asyncio.run()`.
    """
    if not aliases():
        return {}
    if own := current():
        return own
    if _blocks_orm_thread():
        return _of_thread()
    of_orm = await sync_to_async(current)()
    return of_orm if of_orm or is_in_request() else _of_thread()


def is_in_request() -> bool:
    """Return whether this coroutine serves an ASGI request, which has an ORM thread of its own."""
    return SyncToAsync.thread_sensitive_context.get(None) is not None


def _blocks_orm_thread() -> bool:
    """Return whether this loop runs inside `sync_to_async`, where another such call deadlocks."""
    outer = getattr(SyncToAsync.threadlocal, "main_event_loop", None)
    return outer is not None and outer is not asyncio.get_running_loop() and outer.is_running()


def _of_thread() -> Tenants:
    with outside_event_loop():
        return current()


@contextmanager
def activated(tenants: Tenants) -> Iterator[None]:
    """Select exactly these tenants in this thread, and the previous ones after the block."""
    previous = current()
    _select(tenants)
    try:
        yield
    finally:
        _select(previous)


def _select(tenants: Tenants) -> None:
    selected = current()
    for alias in selected.keys() | tenants.keys():
        connection: Any = connections[alias]
        if (wanted := tenants.get(alias)) is None:
            connection.set_schema_to_public()
        else:
            connection.set_tenant(wanted.tenant, wanted.include_public)
