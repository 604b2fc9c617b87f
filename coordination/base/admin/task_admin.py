"""The base of the admin's lists of tasks, be those Django's or Celery's."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

from django.contrib import messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import translation

from coordination.base.admin.model_admins import InterventionAdmin
from coordination.base.admin.operator_actions import AdminAction, OperatorAction
from coordination.base.admin.result_messages import message_level
from coordination.kernel.text_sanitizer import note_text

if TYPE_CHECKING:
    from coordination.base.admin.task_actions import TaskSelection


class BulkTaskAdmin(InterventionAdmin):
    """A page whose `actions_module` has a `TaskChange` for each action, in `CHANGES`."""

    confirmation_template = "admin/coordination/confirm_tasks.html"

    def select(
        self, request: HttpRequest, queryset: QuerySet[Any], ids: list[str], states: Sequence[str]
    ) -> TaskSelection:
        """Return the tasks in these states: those with the ids, or all that the list matches."""
        raise NotImplementedError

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
        change = import_module(self.actions_module).CHANGES[action.audited_as]
        selection = self.select(request, queryset, ids, change.states)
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
        self.message_user(request, result.text, message_level(result))
        if not result.value:
            return
        with translation.override(None):
            text = note_text(f"{entry.description}. Reason: {attempt.reason}", what="reason")
        changed: Any = [self.model(pk=task_id) for task_id in result.value]
        user: Any = request.user
        LogEntry.objects.log_actions(user.pk, changed, CHANGE, text)
