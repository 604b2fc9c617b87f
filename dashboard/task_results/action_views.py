"""The views that confirm and perform the actions on tasks and schedules."""

from __future__ import annotations

from django.http import HttpRequest

from coordination.base.admin.operator_actions import ActionAttempt
from coordination.base.admin.task_actions import TaskSelection, audit_name, posted_task_ids
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator import actions
from coordination.django_tasks.operator.selection import select_tasks, tasks_with_ids
from coordination.django_tasks.schedule import actions as schedule_actions
from coordination.security.audit.actions import Action

from ..lists.filters import parse_filter
from ..package import reverse_page
from ..web.actions import ActionPage, disabled_reason
from .confirmations import TaskDialogs
from .filter_terms import to_task_filter
from .result_list import GRAMMAR, filtered_database


def denied_actions(request: HttpRequest) -> dict[str, str]:
    """Return why the user may not perform each action on tasks, or an empty string."""
    return {
        "cancel": disabled_reason(request, Action.CANCEL_TASK),
        "stop": disabled_reason(request, Action.STOP_TASK),
        "retry": disabled_reason(request, Action.RETRY_TASK),
        "run": disabled_reason(request, Action.RUN_TASK_NOW),
    }


def _target(request: HttpRequest) -> tuple[str, str]:
    ids = request.POST.get("ids", "").split()
    return "task", audit_name(ids) if ids else ""


def _return_url(attempt: ActionAttempt) -> str:
    url = attempt.form.get("next", "")
    task_list = reverse_page("task-results")
    return url if url.startswith(task_list) else task_list


def _select(attempt: ActionAttempt, states: tuple[str, ...]) -> TaskSelection:
    backends = task_backends()
    if "matching" not in attempt.form or not backends.usable:
        return select_tasks(tasks_with_ids(posted_task_ids(attempt)), states)
    row_filter = parse_filter(attempt.form["matching"], GRAMMAR)
    return to_task_filter(row_filter, filtered_database(row_filter, backends)).select(states)


_PAGE = ActionPage(_target, _return_url)
_DIALOGS = TaskDialogs(page=_PAGE, changes=actions.CHANGES, select=_select)
cancel = _PAGE.view(actions.cancel)
stop = _PAGE.view(actions.stop)
retry = _PAGE.view(actions.retry)
run_now = _PAGE.view(actions.run_task_now)
confirm_cancel = _DIALOGS.view(actions.cancel, "tasks-cancel")
confirm_stop = _DIALOGS.view(actions.stop, "tasks-stop")
confirm_retry = _DIALOGS.view(actions.retry, "tasks-retry", is_retry=True)
confirm_run = _DIALOGS.view(actions.run_task_now, "tasks-run", is_retry=True)
_SCHEDULE_PAGE = ActionPage(
    target=lambda request: ("schedule", request.POST.get("name", "")),
    url=lambda _attempt: reverse_page("schedule"),
)
run_schedule = _SCHEDULE_PAGE.view(actions.run_now)
pause_schedule = _SCHEDULE_PAGE.view(schedule_actions.pause)
resume_schedule = _SCHEDULE_PAGE.view(schedule_actions.resume)
