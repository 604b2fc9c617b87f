"""Evaluates the lazy querysets that an async call is about to cache."""

from collections.abc import Iterable
from typing import Any

from django.db.models import QuerySet

from coordination.connections.django_db.async_connection_thread import blocks_orm_thread
from coordination.connections.thread_pools import run_in_orm_thread


async def evaluate_querysets(values: Iterable[Any]) -> None:
    """Evaluate each value that is a queryset, and the querysets directly in a dict, list or tuple.

    Pickling would do it in the cache's thread pool, outside the caller's database transaction.
    """
    for value in values:
        members: Iterable[Any] = (value,)
        if type(value) in (dict, list, tuple):
            members = value.values() if type(value) is dict else value
        # Not `isinstance`, which would evaluate a lazy object in the event loop.
        kinds = [kind for kind in set(map(type, members)) if issubclass(kind, QuerySet)]
        if kinds and not blocks_orm_thread():
            for queryset in [member for member in members if type(member) in kinds]:
                await run_in_orm_thread(queryset.__len__)
