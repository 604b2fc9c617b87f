"""Defines the list of Celery tasks."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from django.utils.translation import gettext_lazy as _

from coordination.celery_outbox.operator.labels import FILTER_LABELS
from coordination.celery_outbox.operator.shown_states import PENDING_STATES
from coordination.celery_outbox.row_changes import messages

from ..limits import COUNT_MAX
from ..lists.export import time_value
from ..lists.filters import FilterTerm, RowFilter
from ..lists.quick_filters import Facet, Facets
from ..lists.shared_rows import read_shared
from ..lists.views import ListPage, PlainListItem
from .filter_terms import GRAMMAR, NAME_COLUMNS
from .rows import CeleryMessageRow, badge
from .table import CeleryTable

FACETS: Final = Facets(
    items=[
        Facet(
            key=state,
            label=FILTER_LABELS[state],
            icon=badge(state)["icon"],
            term=FilterTerm(key="state", values=(state,)),
            overlapping=state in PENDING_STATES,
        )
        for state in (*PENDING_STATES, "running", "lost", "held", "retried", "failed", "succeeded")
    ],
    count_max=COUNT_MAX,
)
_EXPORTED: Final = (
    "id",
    "task_id",
    "task",
    "queue",
    "state",
    "error",
    "retries",
    "sends",
    "starts",
    "database",
    "shown_state",
)


class CeleryListItem(PlainListItem):
    """A message's row in the list."""

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/celery-tasks.js` computes for a live row."""
        return {"url": self.row.url}


def list_page(*, is_export: bool) -> ListPage[Any, Any]:
    """Return the `ListPage` for one request."""
    table = _table(is_export=is_export)
    return ListPage(
        name="celery-tasks",
        title=_("Celery tasks"),
        order=_("newest first"),
        fast_keys="since:, state:",
        grammar=GRAMMAR,
        queries=table.newest_first(),
        table=table,
        make_item=CeleryListItem,
        facets=FACETS,
        summarize=lambda address: _omissions(table, address.row_filter),
    )


def _omissions(table: CeleryTable, row_filter: RowFilter) -> dict[str, Any]:
    search = table.search(row_filter)
    return {
        "unreadable": sorted(table.unreadable),
        "search_notices": search and search.notices(),
        "search_older": "",
    }


def first_rows(
    row_filter: RowFilter, *, now_ms: int, limit: int
) -> tuple[tuple[CeleryMessageRow, ...], bool]:
    """Return the newest matching rows, and whether more follow. Raises QueryTimeoutError."""
    newest = _table(is_export=False).newest_first()
    read = partial(newest.first, row_filter, now_ms=now_ms, limit=limit)
    if row_filter.searches:  # a search may take seconds
        return read_shared(
            ("celery-tasks", str(row_filter), limit),
            read,
            unreadable=_("The Celery tasks cannot be read"),
        )
    return read()


def _table(*, is_export: bool) -> CeleryTable:
    return CeleryTable(
        is_export=is_export,
        records=lambda using, _filter, _now: messages(using),
        to_row=lambda columns: CeleryMessageRow(**columns),
        exports={
            **{name: name for name in _EXPORTED},
            "created_at": time_value("created_ms"),
            "started_at": time_value("started_ms"),
            "finished_at": time_value("ended_ms"),
        },
        suggestions=NAME_COLUMNS,
    )
