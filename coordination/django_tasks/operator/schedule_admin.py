"""The admin's list of the schedules that the project declares and a sweeper has seen."""

from __future__ import annotations

import re
from typing import Any

from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db import DEFAULT_DB_ALIAS
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext, ngettext_lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.durations import exact_duration
from coordination.base.admin.health_column import HealthColumnAdmin
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.admin import DatabaseFilter
from coordination.django_tasks.schedule.declarations import periodic_tasks
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.queues.app_modules import load_declarations


def _readable_timetable(row: ScheduleRow) -> str:
    """Reword an interval. Sweepers compare the stored text, so that has one fixed form."""
    interval = re.fullmatch(r"every (\d+) ms", row.timetable)
    if interval is None:
        return row.timetable
    return gettext("every {interval}").format(interval=exact_duration(int(interval[1])))


SCHEDULE = AdminColumns(
    {
        "name": _("Task"),
        "timetable": _("Schedule"),
        "is_paused": _("Paused"),
        "last_run_us": _("Last run"),
        "next_run_us": _("Next run"),
        "error": _("error"),
    },
    readers={
        "timetable": _readable_timetable,
        "last_run_us": lambda row: row.last_run_at,
        "next_run_us": lambda row: row.next_run_at,
    },
)
_SUMMARY = ("name", "timetable", "is_paused", "last_run_us", "next_run_us")


@admin.register(ScheduleRow)
class ScheduleAdmin(HealthColumnAdmin):
    list_display = SCHEDULE.pick(*_SUMMARY)
    list_filter = (DatabaseFilter,)
    show_facets = admin.ShowFacets.NEVER
    search_fields = ("name",)
    ordering = ("name",)
    fieldsets = (SCHEDULE.fieldset(None, *_SUMMARY, "error"),)
    actions_module = "coordination.django_tasks.schedule.actions"
    audit_object = "schedule"
    health_scopes = {"schedule": "name"}
    count_format = ngettext_lazy("{count} schedule", "{count} schedules", "count")
    confirmation_template = "admin/coordination/confirm_schedules.html"

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return super().has_view_permission(request, obj) and bool(task_backends().usable)

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        databases = _databases_by_name()
        backends = task_backends()
        # A button on a row's page posts to the list without naming the database.
        selected = request.POST.get(ACTION_CHECKBOX_NAME, "")
        using = databases.get(selected, request.GET.get("database"))
        if using not in backends.databases:
            using = backends.usable[0].database if backends.usable else DEFAULT_DB_ALIAS
        names = [name for name, database in databases.items() if database == using]
        return ScheduleRow.objects.using(using).filter(pk__in=names)

    def confirmation_row(self, row: Any) -> dict[str, Any]:
        return {"timetable": _readable_timetable(row)}

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        using = _databases_by_name().get(object_id)
        return ScheduleRow.objects.using(using).filter(pk=object_id).first() if using else None


def _databases_by_name() -> dict[str, str]:
    load_declarations()
    return {
        name: backend.database
        for backend in task_backends().usable
        for name in periodic_tasks(backend.alias)
    }
