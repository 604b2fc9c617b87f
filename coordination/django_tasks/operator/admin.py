"""The admin's list of Django's tasks. It reads their own table, so it needs no observer."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.contrib import admin
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.columns import AdminColumns, encodable
from coordination.base.admin.task_admin import BulkTaskAdmin
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.details import due_at, find_task, task_values
from coordination.django_tasks.operator.selection import select_tasks, tasks_with_ids
from coordination.django_tasks.operator.states import (
    EXPIRED_LABEL,
    STATE_LABELS,
    STOPPING_LABEL,
    is_stopping,
    listed_tasks,
)
from coordination.django_tasks.operator.task_groups import GroupAddress, groups_of, read_group
from coordination.django_tasks.tables import TaskRow
from coordination.translatable import Text


def _tracebacks(row: TaskRow) -> object:
    text = "\n".join(f"{error['traceback'].rstrip()}\n" for error in reversed(row.errors))
    return task_values(row).text(text)


def _groups(row: TaskRow) -> str:
    return " ".join(map(_group_summary, groups_of(row)))


def _group_summary(address: GroupAddress) -> str:
    try:
        group = read_group(address)
    except DatabaseError:  # its database may be another than the task's
        group = None
    if group is None:
        return address.id
    text = _("{id}: {ended:,} of {size:,} parts have ended, and {failed:,} of those failed.")
    return text.format(id=address.id, ended=group.ended, size=group.size, failed=group.failed)


def _state(row: Any) -> str:
    if row.has_expired:
        return "expired"
    return "stopping" if is_stopping(row.state, row.stop_request) else str(row.state)


# The names `args`, `kwargs`, `result` and `traceback` select how a value is masked.
TASK = AdminColumns(
    {
        "id": _("Id"),
        "task": _("Task"),
        "state": _("Status"),
        "queue_name": _("Queue"),
        "backend": _("Backend"),
        "groups": _("Task group"),
        "enqueued_at": _("Enqueued"),
        "run_after": _("Not before"),
        "started_at": _("Started"),
        "finished_at": _("Finished"),
        "workers": _("Workers"),
        "args": _("Positional arguments"),
        "kwargs": _("Keyword arguments"),
        "result": _("Return value"),
        "traceback": _("traceback"),
    },
    labels={"state": STATE_LABELS | {"expired": EXPIRED_LABEL, "stopping": STOPPING_LABEL}},
    readers={
        "state": _state,
        "groups": _groups,
        "run_after": lambda row: due_at(row.call["run_after"]),
        "args": lambda row: encodable(task_values(row).args),
        "kwargs": lambda row: encodable(task_values(row).kwargs),
        "result": lambda row: encodable(task_values(row).value),
        "traceback": _tracebacks,
    },
)


class _ScopeFilter(admin.SimpleListFilter):
    """Only offers its choices. `change_list.requested_filter` applies the chosen one."""

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset


class StateFilter(_ScopeFilter):
    title = _("status")
    parameter_name = "state"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, Text]]:
        return list(STATE_LABELS.items())


class NameFilter(_ScopeFilter):
    title = _("task")
    parameter_name = "name"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        from coordination.django_tasks.operator.recent_runs import task_names

        return [(name, name) for name in task_names(_listed_database(request.GET.get("database")))]


class DatabaseFilter(admin.SimpleListFilter):
    """Offers each database of results, if there are several. `get_queryset` applies the choice."""

    title = _("database")
    parameter_name = "database"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        databases = task_backends().databases
        return [(using, using) for using in databases] if len(databases) > 1 else []

    def value(self) -> str:
        return _listed_database(super().value())

    def choices(self, changelist: Any) -> Any:
        return list(super().choices(changelist))[1:]  # without "All"

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        return queryset


def _listed_database(chosen: str | None) -> str:
    backends = task_backends()
    if chosen is not None and chosen in backends.databases:
        return chosen
    return backends.usable[0].database if backends.usable else DEFAULT_DB_ALIAS


@admin.register(TaskRow)
class TaskAdmin(BulkTaskAdmin):
    list_display = TASK.pick("task", "state", "queue_name", "enqueued_at")
    list_filter = (StateFilter, DatabaseFilter, TASK.filter("enqueued_at"), NameFilter)
    window_column = "enqueued_at"
    show_facets = admin.ShowFacets.NEVER
    search_fields = ("id",)
    search_help_text = _("Search by id, task name or argument.")
    ordering = ("-enqueued_at",)
    fieldsets = (
        TASK.fieldset(None, "id", "task", "state", "queue_name", "backend", "groups"),
        TASK.fieldset(None, "args", "kwargs", "result", "traceback", "workers"),
        TASK.fieldset(_("Times"), "enqueued_at", "run_after", "started_at", "finished_at"),
    )
    actions_module = "coordination.django_tasks.operator.actions"
    audit_object = "task"

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        if not super().has_view_permission(request, obj):
            return False
        vendors = {connections[using].vendor for using in task_backends().databases}
        return bool(vendors) and vendors <= {"postgresql", "sqlite"}

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        tasks = listed_tasks(_listed_database(request.GET.get("database")))
        return tasks.defer("call", "value", "errors", "progress", "attempts")

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        return find_task(task_backends(), object_id)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        return queryset, False  # `TaskChangeList` searches

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> Any:
        from coordination.django_tasks.operator.change_list import TaskChangeList

        return TaskChangeList

    def select(
        self, request: HttpRequest, queryset: QuerySet[Any], ids: list[str], states: Sequence[str]
    ) -> Any:
        from coordination.django_tasks.operator.change_list import requested_filter

        if request.POST.get("select_across") == "1":
            return requested_filter(request, queryset).select(states)
        return select_tasks(tasks_with_ids(ids), states)
