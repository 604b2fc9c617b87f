"""Builds links to the task list."""

from __future__ import annotations

from coordination.django_tasks.configured_backends import TaskBackends

from ..lists.controls import ListAddress
from ..lists.filters import FilterTerm, RowFilter


def list_query(task: str, database: str, backends: TaskBackends) -> str:
    """Return the query string for the list of one task name in a database of results."""
    terms = [FilterTerm(key="task", values=(task,))]
    if database != backends.usable[0].database:
        aliases = (backend.alias for backend in backends.usable if backend.database == database)
        terms.append(FilterTerm(key="backend", values=tuple(aliases)))
    return ListAddress(path="").filtered(RowFilter(terms=tuple(terms)))
