"""Reads the pages of the task list through the task indexes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import partial

from django.db.models import Q
from django.utils.translation import gettext as _

from coordination.base.admin.windows import Coverage
from coordination.django_tasks.operator.scopes import TaskScope
from coordination.django_tasks.operator.task_filter import TaskFilter
from coordination.runtime.datetimes import instants

from ..database import query_timeout
from ..lists.filters import FilterError, RowFilter
from ..lists.pagination import ListQueries
from ..lists.quick_filters import Facets
from ..lists.sorting import SortOrder, ValueCursor
from ..lists.tables import PositionedRow, RecordTable
from . import queries
from .filter_terms import to_task_filter
from .rows import TaskResultRow


@dataclass(frozen=True, kw_only=True)
class TaskTable(RecordTable[TaskResultRow]):
    """The tasks of one database, for one request.

    A page merges several index ranges, so its limit and its cursor must apply to each of them.
    """

    database: str
    is_export: bool = False
    _filters: dict[RowFilter, TaskFilter] = field(default_factory=dict)

    def task_filter(self, row_filter: RowFilter) -> TaskFilter:
        """Return the filter's translation, which remembers its search."""
        return self._filters.setdefault(row_filter, to_task_filter(row_filter, self.database))

    def sorted_queries(
        self, order: SortOrder
    ) -> ListQueries[PositionedRow[TaskResultRow], ValueCursor]:
        return replace(super().sorted_queries(order), read=partial(self._read_page, order))

    def coverage(self, row_filter: RowFilter, order: SortOrder | None, now_ms: int) -> Coverage:
        chosen = self.task_filter(row_filter)
        with query_timeout():
            return Coverage() if _is_indexed(chosen, order) else chosen.coverage

    def count_facets(self, facets: Facets, row_filter: RowFilter, now_ms: int) -> dict[str, int]:
        chosen = self.task_filter(row_filter)
        with query_timeout():
            return {} if chosen.search and chosen.search.cutoff else chosen.count_by_state()

    def _read_page(
        self,
        order: SortOrder,
        row_filter: RowFilter,
        cursor: ValueCursor | None,
        *,
        backwards: bool,
        now_ms: int,
        limit: int,
    ) -> Iterable[PositionedRow[TaskResultRow]]:
        chosen = self.task_filter(row_filter)
        with query_timeout():
            if _is_indexed(chosen, order):
                matches = _page(chosen.scope, cursor, limit, oldest=order.descending == backwards)
            else:
                matches = chosen.in_window()
        if self.is_export and chosen.search is not None and chosen.search.cutoff is not None:
            raise FilterError(
                _("There are too many tasks to search for an export. Add since:, status: or task:.")
            )
        candidates = RecordTable(
            records=lambda *_: queries.all_tasks(self.database).filter(matches),
            fields=self.fields,
            to_row=self.to_row,
            complete=None if self.is_export else self.complete,
        )
        read = candidates.sorted_queries(order).read
        return read(row_filter, cursor, backwards=backwards, now_ms=now_ms, limit=limit)


def _is_indexed(chosen: TaskFilter, order: SortOrder | None) -> bool:
    is_by_time = order is None or order.column.by == "enqueued_at"
    return is_by_time and chosen.is_indexed


def _page(scope: TaskScope, cursor: ValueCursor | None, limit: int, *, oldest: bool) -> Q:
    if cursor is None:
        return scope.first(limit, oldest=oldest)
    try:
        at = instants(datetime.fromisoformat(cursor.value or ""))[0]
    except ValueError, OverflowError:
        return Q(pk__in=[])  # the cursor belongs to another column, or was edited
    if oldest:
        later = Q(enqueued_at__gt=at) | Q(pk__gt=cursor.pk)
        return scope.not_before(at).first(limit, oldest=True, beyond=later)
    earlier = Q(enqueued_at__lt=at) | Q(pk__lt=cursor.pk)
    return scope.not_after(at).first(limit, beyond=earlier)
