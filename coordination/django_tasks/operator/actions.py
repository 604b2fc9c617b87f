"""The operator actions on tasks and schedules, with their wording."""

from __future__ import annotations

from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.base.admin.posted_filter import posted_filter
from coordination.base.admin.task_actions import TaskChange, bulk_message, posted_task_ids
from coordination.django_tasks.operator import operations
from coordination.django_tasks.operator.states import DELAYED_STATES, FAILED_STATES, READY_STATES
from coordination.security.audit.actions import Action

CHANGES: Final = {
    Action.CANCEL_TASK: TaskChange(
        states=READY_STATES,
        rule=_("Only scheduled, waiting and retrying tasks can be cancelled."),
        effect=_(
            "A cancelled task does not start unless it is retried. A task that starts before you "
            "confirm is not interrupted."
        ),
        title=ngettext_lazy("Cancel {count} task", "Cancel {count} tasks", "count"),
        done=ngettext_lazy("Cancelled {count} task.", "Cancelled {count} tasks.", "count"),
    ),
    Action.STOP_TASK: TaskChange(
        states=("running",),
        rule=_("Only running tasks can be stopped."),
        effect=_(
            "A stopped task ends as cancelled, and does not run again unless it is retried. A task "
            "in a thread stops only at its next call of report_progress()."
        ),
        title=ngettext_lazy("Stop {count} task", "Stop {count} tasks", "count"),
        done=ngettext_lazy("Asked {count} task to stop.", "Asked {count} tasks to stop.", "count"),
    ),
    Action.RETRY_TASK: TaskChange(
        states=FAILED_STATES,
        rule=_("Only failed and cancelled tasks can be retried."),
        effect=_("Each task is enqueued again, with the same id, arguments and earliest start."),
        title=ngettext_lazy("Retry {count} task", "Retry {count} tasks", "count"),
        done=ngettext_lazy(
            "Enqueued {count} task again.", "Enqueued {count} tasks again.", "count"
        ),
    ),
    Action.RUN_TASK_NOW: TaskChange(
        states=DELAYED_STATES,
        rule=_("Only scheduled and retrying tasks can be run now."),
        effect=_("Each task becomes due at once, and keeps the attempts that it has left."),
        title=ngettext_lazy("Run {count} task now", "Run {count} tasks now", "count"),
        done=ngettext_lazy("{count} task is due now.", "{count} tasks are due now.", "count"),
    ),
}


def _change_tasks(attempt: ActionAttempt, ids: list[str]) -> ActionMessage:
    outcome = operations.change_tasks(
        attempt.action, ids, filter_text=posted_filter(attempt), **attempt.audit
    )
    return bulk_message(CHANGES[attempt.action], outcome)


cancel = operator_action(
    Action.CANCEL_TASK,
    posted_task_ids,
    AdminAction("cancel", _("Cancel task"), applies=lambda row: row.state in READY_STATES),
)(_change_tasks)

stop = operator_action(
    Action.STOP_TASK,
    posted_task_ids,
    AdminAction("stop", _("Stop task"), applies=lambda row: row.state == "running"),
)(_change_tasks)

retry = operator_action(
    Action.RETRY_TASK,
    posted_task_ids,
    AdminAction("retry", _("Retry task"), applies=lambda row: row.state in FAILED_STATES),
)(_change_tasks)

run_task_now = operator_action(
    Action.RUN_TASK_NOW,
    posted_task_ids,
    AdminAction("run_now", _("Run task now"), applies=lambda row: row.state in DELAYED_STATES),
)(_change_tasks)


@operator_action(Action.RUN_SCHEDULE, lambda attempt: attempt.name)
def run_now(attempt: ActionAttempt, name: str) -> ActionMessage:
    """Enqueue an extra run of a periodic task."""
    result_id = operations.run_schedule(name, **attempt.audit)
    return ActionMessage(format_lazy(_("Enqueued {name} as task {id}."), name=name, id=result_id))
