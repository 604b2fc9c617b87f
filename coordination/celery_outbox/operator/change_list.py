"""The admin's list of Celery tasks, whose window also covers the latest rows of a state."""

from dataclasses import replace
from typing import Any

from django.contrib import messages
from django.db.models import QuerySet
from django.http import HttpRequest

from coordination.base.admin.change_list import WindowedChangeList, requested_window
from coordination.base.admin.task_search import admin_search_conditions
from coordination.base.admin.windows import Coverage
from coordination.celery_outbox.operator.message_filter import CeleryFilter, combined_search
from coordination.celery_outbox.operator.row_texts import read_texts


class CeleryChangeList(WindowedChangeList):
    """No index has the rows of one state in the order of their creation.

    `get_queryset()` lacks the search.
    """

    def get_results(self, request: HttpRequest) -> None:
        super().get_results(request)
        rows = list(self.result_list)  # the query keeps these objects for the template
        texts = read_texts([row.pk for row in rows], using=self.root_queryset.db)
        for row in rows:
            row.texts = texts.get(row.pk)

    def _cover(self, request: HttpRequest, exclude_parameters: Any = None) -> Coverage:
        chosen = requested_filter(request, self.queryset)
        if request.method == "POST":  # an action searches for itself
            return chosen.coverage
        if search := combined_search([chosen]):
            messages.warning(request, " ".join(search.notices()))
        return replace(chosen.coverage, condition=chosen.in_window())


def requested_filter(request: HttpRequest, rows: QuerySet[Any]) -> CeleryFilter:
    """Return the filter of the list's URL. `rows` has the lookups that Django applies itself."""
    return CeleryFilter(
        rows=rows,
        window=requested_window(request),
        states=[state] if (state := request.GET.get("state")) else [],
        only_repeated=bool(request.GET.get("resent")),
        texts=admin_search_conditions(request.GET.get("q", "")),
    )
