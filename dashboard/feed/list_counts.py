"""The counts on the tabs of a live list, which follow the list's filter."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import task_backends

from ..celery_tasks import message_list
from ..counters import views as counter_views
from ..event_log.changes import until_changed
from ..lists.filters import RowFilter
from ..lists.views import ListPage
from ..locks import views as lock_views
from ..queues import views as queue_views
from ..task_results import result_list
from ..transactions import views as transaction_views
from .polled_stats import COUNT_QUERIES

type TabCounts = Mapping[str, int | None]
"""The count of each tab. All are None if they are unknown."""

_RECORDED_LISTS: Final[dict[str, ListPage[Any, Any]]] = {
    page.name: page
    for page in (transaction_views.PAGE, lock_views.PAGE, counter_views.PAGE, queue_views.PAGE)
}
_FACETS: Final = {
    **{name: page.facets for name, page in _RECORDED_LISTS.items()},
    "celery-tasks": message_list.FACETS,
    "task-results": result_list.FACETS,
}


def counted_filter(name: str, row_filter: RowFilter) -> RowFilter:
    """Return the part of a list's filter on which its counts depend. All its tabs share that."""
    shared = _FACETS[name].shared_filter(row_filter)
    return shared if shared.conditions else RowFilter()


def count_query(name: str, counted: RowFilter) -> Callable[[int], TabCounts]:
    """Return the query for a list's counts, given the result of `counted_filter()`."""
    return partial(_count, name, counted) if counted else COUNT_QUERIES[name]


def _count(name: str, counted: RowFilter, as_of_ms: int) -> TabCounts:
    if name == "celery-tasks":
        counts = message_list.list_page(is_export=False).count_facets(counted, as_of_ms)
    elif name == "task-results":
        counts = _count_task_results(counted, as_of_ms)
    else:
        counts = _count_records(name, counted, as_of_ms)
    return counts or dict.fromkeys(facet.key for facet in _FACETS[name].items)


@until_changed("locks", "counters", "queues")
def _count_records(name: str, counted: RowFilter, as_of_ms: int) -> dict[str, int]:
    return _RECORDED_LISTS[name].count_facets(counted, as_of_ms)


def _count_task_results(counted: RowFilter, as_of_ms: int) -> dict[str, int]:
    backends = task_backends()
    if not backends.usable:
        return {}
    database = result_list.filtered_database(counted, backends)
    with statement_deadline(database):
        return result_list.list_page(database).count_facets(counted, as_of_ms)
