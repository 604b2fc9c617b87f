"""Defines the filters and sortable columns of the dashboard's list of Django task results."""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from coordination.django_tasks.tables import TaskRow

from ..lists.export import time_value
from ..lists.filters import FilterError, FilterGrammar, FilterTerm, TimeSource, parse_filter
from ..lists.quick_filters import Facet, Facets
from ..lists.selection import SelectionError, posted_ids
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from ..lists.views import ListPage
from . import queries
from .backends import TaskBackends
from .rows import STATUSES, TaskResultRow

GRAMMAR: Final = FilterGrammar(
    keys=("status", "task", "queue_name", "backend"),
    choices={"status": tuple(STATUSES)},
    time=TimeSource(column="enqueued_at"),
)
_SORTS: Final = (
    SortColumn(key="status", label=_("Status"), by="state"),
    SortColumn(key="task", label=_("Task"), by="task"),
    SortColumn(key="queue", label=_("Queue"), by="queue_name"),
    SortColumn(key="attempts", label=_("Attempts"), by="attempts", descending=True, css="r"),
    SortColumn(key="enqueued", label=_("Enqueued"), by="enqueued_at", descending=True),
    SortColumn(key="started", label=_("Started"), by="started_at", descending=True),
    SortColumn(key="finished", label=_("Finished"), by="ended_at", descending=True),
    SortColumn(key="duration", label=_("Duration"), by="duration", descending=True, css="r"),
)
_FACETS: Final = Facets(
    items=[
        Facet(key=status, label=label, icon=icon, term=FilterTerm(key="status", values=(status,)))
        for status, (label, icon, _hue, _muted) in STATUSES.items()
    ]
)


def list_page(database: str) -> ListPage[TaskResultRow, Any]:
    """Return the `ListPage` that shows the task results stored in `database`."""
    return ListPage(
        name="task-results",
        title=_("Task results"),
        order=_("newest first"),
        fast_keys="since:, status:",
        grammar=GRAMMAR,
        table=RecordTable(
            records=lambda _using, row_filter, _now: queries.matching_results(database, row_filter),
            fields=queries.FIELDS,
            to_row=queries.to_row,
            sorts=_SORTS,
            exports={
                **{name: name for name in ("id", "status", "task", "queue", "attempts")},
                "enqueued_at": time_value("enqueued_ms"),
                "started_at": time_value("started_ms"),
                "finished_at": time_value("finished_ms"),
                "duration_ms": "duration_ms",
            },
            suggestions={name: name for name in ("task", "queue_name", "backend")},
        ),
        default_sort="-enqueued",
        facets=_FACETS,
        counts=lambda _now: queries.count_by_status(database),
    )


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
        terms = parse_filter(request.GET.get("q", ""), GRAMMAR).terms
    except (FilterError, SelectionError):
        return first  # the list reports the error
    named = [
        backends.named(term.values[0])
        for term in terms
        if term.key == "backend" and not term.negated
    ]
    return next((backend.database for backend in named if backend), first)
