"""The admin's list of Django's tasks. It reads their own table, so it needs no observer."""

from __future__ import annotations

import json
from typing import Any

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import translation
from django.utils.translation import gettext_lazy as _

from coordination.admin_base.columns import AdminColumns
from coordination.admin_base.model_admins import InterventionAdmin
from coordination.admin_base.operator_actions import AdminAction, OperatorAction
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.details import due_at, find_task, task_values
from coordination.django_tasks.operator.selection import select_tasks, tasks_with_ids
from coordination.django_tasks.operator.states import (
    STATE_LABELS,
    STOPPING_LABEL,
    is_stopping,
    listed_tasks,
)
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.text_sanitizer import note_text
from coordination.translatable import Text


def _encodable(value: Any) -> Any:
    """Replace lone surrogates, which cannot be sent in a response."""
    return json.loads(json.dumps(value, ensure_ascii=False, default=repr).encode(errors="replace"))


def _tracebacks(row: TaskRow) -> str:
    return "\n".join(f"{error['traceback'].rstrip()}\n" for error in reversed(row.errors))


def _state(row: Any) -> str:
    return "stopping" if is_stopping(row.state, row.stop_request) else str(row.state)


# The names `args`, `kwargs`, `result` and `traceback` select how a value is masked.
TASK = AdminColumns(
    {
        "id": _("Id"),
        "task": _("Task"),
        "state": _("Status"),
        "queue_name": _("Queue"),
        "backend": _("Backend"),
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
    labels={"state": STATE_LABELS | {"stopping": STOPPING_LABEL}},
    readers={
        "state": _state,
        "run_after": lambda row: due_at(row.call["run_after"]),
        "args": lambda row: _encodable(task_values(row).args),
        "kwargs": lambda row: _encodable(task_values(row).kwargs),
        "result": lambda row: _encodable(task_values(row).value),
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
class TaskAdmin(InterventionAdmin):
    list_display = TASK.pick("task", "state", "queue_name", "enqueued_at")
    list_filter = (StateFilter, DatabaseFilter, TASK.filter("enqueued_at"), NameFilter)
    window_column = "enqueued_at"
    show_facets = admin.ShowFacets.NEVER
    search_fields = ("id",)
    search_help_text = _("Search by id, task name or argument.")
    ordering = ("-enqueued_at",)
    fieldsets = (
        TASK.fieldset(None, "id", "task", "state", "queue_name", "backend"),
        TASK.fieldset(None, "args", "kwargs", "result", "traceback", "workers"),
        TASK.fieldset(_("Times"), "enqueued_at", "run_after", "started_at", "finished_at"),
    )
    actions_module = "coordination.django_tasks.operator.actions"
    audit_object = "task"
    confirmation_template = "admin/coordination/confirm_tasks.html"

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

    def confirm_or_run(
        self,
        request: HttpRequest,
        queryset: QuerySet[Any],
        action: OperatorAction,
        entry: AdminAction,
    ) -> HttpResponse | None:
        """Confirm and run an action on all selected tasks at once, as there may be thousands."""
        ids = request.POST.get("ids", "").split() or request.POST.getlist(ACTION_CHECKBOX_NAME)
        if "confirmed" in request.POST and self._check_reason(request, action):
            self._change_tasks(request, ids, action, entry)
            return HttpResponseRedirect(self._return_url(request, ids[0] if ids else ""))
        return self._confirm_tasks(request, queryset, ids, action, entry)

    def _confirm_tasks(
        self,
        request: HttpRequest,
        queryset: QuerySet[Any],
        ids: list[str],
        action: OperatorAction,
        entry: AdminAction,
    ) -> HttpResponse | None:
        from coordination.django_tasks.operator.actions import CHANGES  # see `actions_module`
        from coordination.django_tasks.operator.change_list import requested_filter

        change = CHANGES[action.audited_as]
        if request.POST.get("select_across") == "1":
            selection = requested_filter(request, queryset).select(change.states)
        else:
            selection = select_tasks(tasks_with_ids(ids), change.states)
        if not selection.ids:
            self.message_user(
                request, f"{change.rule} {selection.omissions}".strip(), messages.ERROR
            )
            return None
        title = change.title.format(count=len(selection.ids))
        return self._render_confirmation(
            request,
            entry,
            title=title,
            button_label=title,
            rows=selection.groups,
            return_url=self._return_url(request, selection.ids[0]),
            selection=selection,
            change=change,
        )

    def _change_tasks(
        self, request: HttpRequest, ids: list[str], action: OperatorAction, entry: AdminAction
    ) -> None:
        from django.contrib.admin.models import CHANGE, LogEntry  # needs the admin to be installed

        attempt = self._attempt(request, action, None)
        result = self._run(attempt, action, {"ids": " ".join(ids)})
        self.message_user(request, result.text, result.level)
        if not result.value:
            return
        with translation.override(None):
            text = note_text(f"{entry.description}. Reason: {attempt.reason}", what="reason")
        changed: Any = [TaskRow(pk=task_id) for task_id in result.value]
        user: Any = request.user
        LogEntry.objects.log_actions(user.pk, changed, CHANGE, text)
