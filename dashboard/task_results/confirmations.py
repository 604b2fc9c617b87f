"""The dialog that confirms an action on tasks, be those Django's or Celery's."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from django.db import DatabaseError
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from coordination.base.admin.operator_actions import ActionAttempt, ActionInputError, OperatorAction
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.base.admin.task_actions import TaskChange, TaskSelection
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.security.audit.actions import Action

from ..database import QueryTimeoutError, query_timeout
from ..lists.filters import FilterError
from ..package import reverse_page
from ..web.actions import ActionPage, action_view
from ..web.permissions import ViewFunction
from ..web.rendering import render_template


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskDialogs:
    """The dialogs of one kind of task."""

    page: ActionPage
    changes: Mapping[Action, TaskChange]
    select: Callable[[ActionAttempt, tuple[str, ...]], TaskSelection]
    """Returns the tasks in these states, of the posted `ids` or `matching`."""

    def view(
        self, action: OperatorAction, route: str, *, is_retry: bool = False
    ) -> ViewFunction[...]:
        """Return the view that renders an action's dialog, which posts to `route`."""
        change = self.changes[action.audited_as]

        @action_view(action.audited_as, self.page.target)
        def view(request: HttpRequest, attempt: ActionAttempt) -> HttpResponse:
            try:
                with statement_deadlines(), query_timeout():
                    selection = self.select(attempt, change.states)
            except (ActionInputError, FilterError, QueryTimeoutError) as error:
                return _notice(request, str(error))
            except DatabaseError:
                return _notice(request, _("The task results cannot be read"))
            matching = attempt.form.get("matching")
            if not selection.ids:
                no_match = _("No such task matches the filter {filter}.") if matching else ""
                sentences = (change.rule, no_match.format(filter=matching), selection.omissions)
                return _notice(request, " ".join(map(str, filter(None, sentences))))
            context = {
                "id": "tasks",
                "address": reverse_page(route),
                "verb": change.title.format(count=len(selection.ids)),
                "is_retry": is_retry,
                "change": change,
                "selection": selection,
                "matching": matching,
                "next": self.page.url(attempt),
                "reason_min": REASON_LENGTH_MIN,
                "reason_max": REASON_LENGTH_MAX,
            }
            return render_template(request, "actions/tasks.html", context)

        return view


def _notice(request: HttpRequest, text: str) -> HttpResponse:
    return render_template(request, "actions/queue_notice.html", {"id": "tasks", "text": text})
