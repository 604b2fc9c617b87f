"""The views that confirm and perform the actions on tasks and schedules."""

from __future__ import annotations

from django.db import DatabaseError
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from coordination.admin_base.operator_actions import ActionAttempt, ActionInputError, OperatorAction
from coordination.admin_base.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.admin_base.task_actions import TaskSelection, audit_name, posted_task_ids
from coordination.audit.actions import Action
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator import actions
from coordination.django_tasks.operator.selection import select_tasks, tasks_with_ids
from coordination.django_tasks.schedule import actions as schedule_actions

from ..database import QueryTimeoutError, query_timeout
from ..lists.filters import FilterError, parse_filter
from ..package import reverse_page
from ..web.actions import ActionPage, action_view, disabled_reason
from ..web.permissions import ViewFunction
from ..web.rendering import render_template
from .filter_terms import to_task_filter
from .result_list import GRAMMAR, filtered_database


def denied_actions(request: HttpRequest) -> dict[str, str]:
    """Return why the user may not cancel, stop or retry tasks, or an empty string for each."""
    return {
        "cancel": disabled_reason(request, Action.CANCEL_TASK),
        "stop": disabled_reason(request, Action.STOP_TASK),
        "retry": disabled_reason(request, Action.RETRY_TASK),
    }


def _target(request: HttpRequest) -> tuple[str, str]:
    ids = request.POST.get("ids", "").split()
    return "task", audit_name(ids) if ids else ""


def _return_url(attempt: ActionAttempt) -> str:
    url = attempt.form.get("next", "")
    task_list = reverse_page("task-results")
    return url if url.startswith(task_list) else task_list


def _confirmation_view(action: OperatorAction, route: str) -> ViewFunction[...]:
    """Return the view that renders an action's dialog, for the posted `ids` or `matching`."""
    change = actions.CHANGES[action.audited_as]

    @action_view(action.audited_as, _target)
    def view(request: HttpRequest, attempt: ActionAttempt) -> HttpResponse:
        try:
            with statement_deadlines(), query_timeout():
                selection = _select(attempt, change.states)
        except (ActionInputError, FilterError, QueryTimeoutError) as error:
            return _notice(request, str(error))
        except DatabaseError:
            return _notice(request, _("The task results cannot be read"))
        if not selection.ids:
            return _notice(request, f"{change.rule} {selection.omissions}".strip())
        context = {
            "id": "tasks",
            "address": reverse_page(route),
            "verb": change.title.format(count=len(selection.ids)),
            "is_retry": action is actions.retry,
            "change": change,
            "selection": selection,
            "matching": attempt.form.get("matching"),
            "next": _return_url(attempt),
            "reason_min": REASON_LENGTH_MIN,
            "reason_max": REASON_LENGTH_MAX,
        }
        return render_template(request, "actions/tasks.html", context)

    return view


def _select(attempt: ActionAttempt, states: tuple[str, ...]) -> TaskSelection:
    backends = task_backends()
    if "matching" not in attempt.form or not backends.usable:
        return select_tasks(tasks_with_ids(posted_task_ids(attempt)), states)
    row_filter = parse_filter(attempt.form["matching"], GRAMMAR)
    return to_task_filter(row_filter, filtered_database(row_filter, backends)).select(states)


def _notice(request: HttpRequest, text: str) -> HttpResponse:
    return render_template(request, "actions/queue_notice.html", {"id": "tasks", "text": text})


_PAGE = ActionPage(_target, _return_url)
cancel = _PAGE.view(actions.cancel)
stop = _PAGE.view(actions.stop)
retry = _PAGE.view(actions.retry)
confirm_cancel = _confirmation_view(actions.cancel, "tasks-cancel")
confirm_stop = _confirmation_view(actions.stop, "tasks-stop")
confirm_retry = _confirmation_view(actions.retry, "tasks-retry")
_SCHEDULE_PAGE = ActionPage(
    target=lambda request: ("schedule", request.POST.get("name", "")),
    url=lambda _attempt: reverse_page("schedule"),
)
run_schedule = _SCHEDULE_PAGE.view(actions.run_now)
pause_schedule = _SCHEDULE_PAGE.view(schedule_actions.pause)
resume_schedule = _SCHEDULE_PAGE.view(schedule_actions.resume)
