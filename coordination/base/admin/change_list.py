"""The admin's list of a table that grows, which counts, searches and sorts a window of it."""

from __future__ import annotations

import copy
from datetime import datetime, timedelta
from typing import Any, Final

from django.contrib import admin, messages
from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.admin.views.main import ChangeList
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils import timezone

from coordination.base.admin.windows import WINDOW_KEY, Coverage, RowWindow

_PERIOD_DAYS_MAX: Final = {"year": 366, "month": 31, "day": 1}


class WindowedChangeList(ChangeList):
    """Lists the newest rows of the chosen status and dates, and those that are always listed.

    Only the displayed results are limited. Django runs actions on `get_queryset()`, which has all
    matching rows.
    """

    model_admin: Any
    coverage: Coverage

    def get_filters_params(self, params: Any = None) -> dict[str, Any]:
        lookups = super().get_filters_params(params)
        lookups.pop(WINDOW_KEY, None)
        return lookups

    def get_queryset(self, request: HttpRequest, exclude_parameters: Any = None) -> QuerySet[Any]:
        """Return all matching rows, or the covered ones for the counts beside a filter."""
        rows = super().get_queryset(request, exclude_parameters)
        if exclude_parameters is None:
            return rows
        return self._cover(request, exclude_parameters).restrict(rows)

    def get_results(self, request: HttpRequest) -> None:
        self.coverage = self._cover(request)
        self.queryset = self.coverage.restrict(self.queryset)
        covered = self._scope(request).filter(self.coverage.condition)
        for spec in self.filter_specs:
            if isinstance(spec, admin.AllValuesFieldListFilter):
                values = covered.order_by(spec.field_path).values_list(spec.field_path, flat=True)
                spec.lookup_choices = values.distinct()
        super().get_results(request)

    @property
    def wider_url(self) -> str:
        """The URL of this list with the next wider window."""
        return self.get_query_string({WINDOW_KEY: str(self.coverage.window.wider)})

    @property
    def calendar(self) -> Any:
        """This list for the tag `date_hierarchy`, which must offer dates beyond the window."""
        calendar: Any = copy.copy(self)
        calendar.queryset = _IndexedDates(self._in_dates)
        return calendar

    def get_filters(self, request: HttpRequest) -> Any:
        filters = super().get_filters(request)
        _specs, _has_filters, self._other_lookups, *_flags = filters
        return filters

    @property
    def _in_dates(self) -> QuerySet[Any]:
        """The rows in the period that is chosen in the date hierarchy."""
        lookups: dict[str, Any] = self._other_lookups
        ends = (f"{self.date_hierarchy}__gte", f"{self.date_hierarchy}__lt")
        period = {end: lookups[end][-1] for end in ends if end in lookups}
        rows: QuerySet[Any] = self.root_queryset.filter(**period)
        return rows

    def _scope(self, request: HttpRequest, exclude_parameters: Any = None) -> QuerySet[Any]:
        """Return the rows of which the window covers the newest."""
        rows = self._in_dates
        for spec in self.filter_specs:
            is_excluded = spec.expected_parameters() == exclude_parameters
            if not is_excluded and self.model_admin.precedes_window(spec):
                filtered = spec.queryset(request, rows)
                rows = rows if filtered is None else filtered
        return rows

    def _cover(self, request: HttpRequest, exclude_parameters: Any = None) -> Coverage:
        window = requested_window(request)
        scope = self._scope(request, exclude_parameters)
        also = self.model_admin.always_listed(self.query.strip().strip('"'), scope.db)
        return window.cover(scope, self.model_admin.window_column, also=also)


def requested_window(request: HttpRequest) -> RowWindow:
    """Return the window in a list's URL. An invalid one is reported as Django reports a lookup."""
    try:
        return RowWindow.parse(request.GET.get(WINDOW_KEY, str(RowWindow())))
    except ValueError as error:
        messages.error(request, str(error))
        raise IncorrectLookupParameters(error) from error


class _IndexedDates:
    """Answers the date hierarchy's queries with one index lookup for each period."""

    def __init__(self, rows: QuerySet[Any]) -> None:
        self._rows = rows
        self.aggregate = rows.aggregate

    def datetimes(self, column: str, kind: str) -> list[datetime]:
        """Return the start of each year, month or day that has a row."""
        times = self._rows.order_by(column).values_list(column, flat=True)
        starts = []
        moment = times.first()
        while moment is not None:
            start = _period_start(moment, kind)
            starts.append(start)
            end = _period_start(start + timedelta(days=_PERIOD_DAYS_MAX[kind]), kind)
            moment = times.filter(**{f"{column}__gte": end}).first()
        return starts


def _period_start(moment: datetime, kind: str) -> datetime:
    local = timezone.localtime(moment) if timezone.is_aware(moment) else moment
    month = 1 if kind == "year" else local.month
    day = local.day if kind == "day" else 1
    return datetime(local.year, month, day, tzinfo=local.tzinfo)
