"""Applies the filters and the search of the admin's task list through the task indexes."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import Any

from django.contrib import messages
from django.contrib.admin.options import IncorrectLookupParameters
from django.db.models import DateTimeField, Q, QuerySet
from django.http import HttpRequest

from coordination.base.admin.change_list import WindowedChangeList
from coordination.base.admin.task_search import admin_search_conditions
from coordination.base.admin.windows import WINDOW_KEY, Coverage, RowWindow
from coordination.django_tasks.operator.scopes import TaskScope
from coordination.django_tasks.operator.task_filter import TaskFilter
from coordination.kernel.text_sanitizer import storable
from coordination.runtime.datetimes import instants


class TaskChangeList(WindowedChangeList):
    """Lists a window of the matching tasks. `get_queryset()` lacks state, name and search."""

    def _cover(self, request: HttpRequest, exclude_parameters: Any = None) -> Coverage:
        try:
            chosen = requested_filter(request, self.queryset)
        except (ValueError, OverflowError) as error:
            messages.error(request, str(error))
            raise IncorrectLookupParameters(error) from error
        if chosen.search is None and chosen.scope.is_by_time_alone:
            return super()._cover(request)
        if chosen.search is not None and request.method == "GET":
            messages.warning(request, " ".join(chosen.search.notices()))
        return replace(chosen.coverage, condition=chosen.in_window())


def requested_filter(request: HttpRequest, tasks: QuerySet[Any]) -> TaskFilter:
    """Return the filter of the list's URL. `tasks` has the lookups that Django applies itself."""
    query = request.GET
    scope = TaskScope(
        using=tasks.db,
        names=frozenset({storable(query["name"])}) if query.get("name") else None,
        since=_moment(query.get("enqueued_at__gte")),
        until=_moment(query.get("enqueued_at__lt")),
    )
    return TaskFilter(
        scope=scope.within([query["state"]]) if query.get("state") else scope,
        window=RowWindow.parse(query.get(WINDOW_KEY, str(RowWindow()))),
        unindexed=Q(pk__in=tasks.values("pk")) if tasks.query.has_filters() else Q(),
        texts=admin_search_conditions(query.get("q", "")),
    )


def _moment(text: str | None) -> datetime | None:
    return instants(DateTimeField().to_python(text))[0] if text else None
