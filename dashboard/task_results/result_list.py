"""Defines the filters and sortable columns of the dashboard's list of Django task results."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from coordination.django_tasks.configured_backends import TaskBackends
from coordination.django_tasks.operator.states import STATE_LABELS
from coordination.django_tasks.tables import TaskRow

from ..format.humanize import iso
from ..format.timestamps import epoch_ms
from ..limits import COUNT_MAX
from ..lists.controls import ListAddress
from ..lists.export import time_value
from ..lists.filters import (
    FilterError,
    FilterGrammar,
    FilterTerm,
    RowFilter,
    TimeSource,
    parse_filter,
)
from ..lists.pagination import ListQueries
from ..lists.quick_filters import Facet, Facets
from ..lists.selection import SelectionError, posted_ids
from ..lists.sorting import SortColumn, SortOrder
from ..lists.tables import PositionedRow
from ..lists.views import ListPage, PlainListItem
from ..lists.windows import ListWindow
from . import queries
from .filter_terms import SPECIAL_BADGES
from .rows import TaskResultRow, badge
from .table import TaskTable

GRAMMAR: Final = FilterGrammar(
    keys=("status", "task", "args", "queue_name", "backend", "window"),
    choices={"status": (*STATE_LABELS, "ready", *SPECIAL_BADGES)},
    labels={"status": STATE_LABELS | {name: each.label for name, each in SPECIAL_BADGES.items()}},
    aliases={"state": "status", "queue": "queue_name"},
    time=TimeSource(column="enqueued_at"),
)
_ENQUEUED: Final = SortColumn(
    key="enqueued", label=_("Enqueued"), by="enqueued_at", descending=True
)
_SORTS: Final = (
    SortColumn(key="task", label=_("Task"), by="task"),
    SortColumn(key="status", label=_("Status"), by="state"),
    SortColumn(key="queue", label=_("Queue"), by="queue_name"),
    SortColumn(key="attempts", label=_("Attempts"), by="attempt_count", descending=True, css="r"),
    _ENQUEUED,
    SortColumn(key="started", label=_("Started"), by="started_at", descending=True),
    SortColumn(key="finished", label=_("Finished"), by="ended_at", descending=True),
    SortColumn(key="duration", label=_("Duration"), by="duration", descending=True, css="r"),
)
FACETS: Final = Facets(
    items=[
        Facet(
            key=state,
            label=label,
            icon=badge(state)["icon"],
            term=FilterTerm(key="status", values=(state,)),
        )
        for state, label in STATE_LABELS.items()
    ],
    count_max=COUNT_MAX,
)


class TaskListItem(PlainListItem):
    """A task's row in the list."""

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/task-results.js` computes for a live row."""
        return {"url": self.row.url, "running_ms": self.row.running_ms}


def list_page(database: str, *, is_export: bool = False) -> ListPage[Any, Any]:
    """Return the `ListPage` for one request for the task results stored in `database`."""
    table = replace(task_table(database), is_export=is_export)
    return ListPage(
        name="task-results",
        title=_("Task results"),
        order=_("newest first"),
        fast_keys="since:, status:, task:",
        grammar=GRAMMAR,
        queries=newest_first(table),
        table=table,
        make_item=TaskListItem,
        facets=FACETS,
        summarize=lambda address: _search_summary(table, address),
    )


def newest_first(table: TaskTable) -> ListQueries[PositionedRow[TaskResultRow], Any]:
    """Return the queries of the list in its default order."""
    newest = table.sorted_queries(SortOrder(column=_ENQUEUED, descending=True))
    return replace(newest, counts=lambda _now: queries.count_by_state(table.database))


def task_table(database: str) -> TaskTable:
    """Return the table of the tasks in `database`, for one request."""

    def records(*_unused: object) -> QuerySet[Any]:
        return queries.all_tasks(database)

    return TaskTable(
        database=database,
        records=records,
        window=ListWindow(records=records, column="enqueued_at"),
        fields=queries.FIELDS,
        to_row=queries.to_row,
        complete=lambda rows, _now: queries.with_texts(rows, using=database),
        sorts=_SORTS,
        exports={
            **{name: name for name in ("id", "status", "task", "queue", "attempts")},
            "enqueued_at": time_value("enqueued_ms"),
            "started_at": time_value("started_ms"),
            "finished_at": time_value("finished_ms"),
            "duration_ms": "duration_ms",
            "state": "state",
        },
        suggestions={name: name for name in ("task", "queue_name", "backend")},
    )


def _search_summary(table: TaskTable, address: ListAddress) -> dict[str, Any]:
    """Return what a search left out, and the URL that continues it."""
    search = table.task_filter(address.row_filter).search
    if search is None:
        return {}
    older = ""
    if search.cutoff:
        until = FilterTerm(key="until", values=(iso(epoch_ms(search.cutoff) or 0),))
        others = [term for term in address.row_filter.terms if term.key != "until" or term.negated]
        older = address.filtered(RowFilter(terms=(*others, until)))
    return {"search_notices": search.notices(), "search_older": older}


def listed_database(request: HttpRequest, backends: TaskBackends) -> str:
    """Return the alias of the database from which to read task results for this request.

    That is the database that holds the selected rows, or else the database of the backend named by
    a `backend:` filter term, or else the first backend's database.
    """
    first = backends.usable[0].database
    if len(backends.databases) == 1:
        return first
    try:
        if request.method == "POST":
            selected = TaskRow.objects.filter(pk__in=posted_ids(request))
            return next(
                (each for each in backends.databases if selected.using(each).exists()), first
            )
        return filtered_database(parse_filter(request.GET.get("q", ""), GRAMMAR), backends)
    except FilterError, SelectionError:
        return first  # the list reports the error


def filtered_database(row_filter: RowFilter, backends: TaskBackends) -> str:
    """Return the database of the backend that the filter names, or else of the first backend."""
    first = backends.usable[0].database
    named = [
        backends.named(term.values[0])
        for term in row_filter.terms
        if term.key == "backend" and not term.negated
    ]
    return next((backend.database for backend in named if backend), first)
