"""The operator actions on tasks and schedules, with their wording."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.contrib import messages
from django.utils.functional import lazy
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext, ngettext_lazy

from coordination.admin_base.error_messages import describe_error
from coordination.admin_base.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionResult,
    AdminAction,
    operator_action,
)
from coordination.audit.actions import Action
from coordination.django_tasks.operator import operations
from coordination.django_tasks.operator.selection import TASKS_MAX
from coordination.django_tasks.operator.states import FAILED_STATES, READY_STATES
from coordination.translatable import Text


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskChange:
    """The states to which Cancel, Stop or Retry applies, and its texts."""

    states: tuple[str, ...]
    rule: Text
    effect: Text
    title: Text
    done: Text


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
}


def posted_task_ids(attempt: ActionAttempt) -> list[str]:
    """Return the ids in the form's field `ids`. One field each would exceed Django's limit."""
    ids = list(dict.fromkeys(attempt.form.get("ids", "").split()))
    if not ids:
        raise ActionInputError(_("Select at least one row."))
    if len(ids) > TASKS_MAX:
        raise ActionInputError(format_lazy(_("Select at most {count} rows."), count=TASKS_MAX))
    if not all(map(str.isprintable, ids)):
        raise ActionInputError(_("The selection contains an invalid id. Reload the page."))
    return ids


def _change_tasks(attempt: ActionAttempt, ids: list[str]) -> ActionResult:
    outcome = operations.change_tasks(attempt.action, ids, **attempt.audit)
    if outcome.remaining or not outcome.changed:
        level = messages.ERROR
    elif outcome.skipped:
        level = messages.WARNING
    else:
        level = messages.SUCCESS
    text = lazy(_describe, str)(CHANGES[attempt.action], outcome)
    return ActionResult(text, level=level, changed=bool(outcome.changed), value=outcome.changed)


def _describe(change: TaskChange, outcome: operations.BulkOutcome) -> str:
    sentences = []
    if outcome.changed:
        sentences.append(change.done.format(count=len(outcome.changed)))
    if outcome.skipped:
        skipped = ngettext("Skipped {count} task.", "Skipped {count} tasks.", outcome.skipped)
        sentences += [skipped.format(count=outcome.skipped), str(change.rule)]
    if outcome.remaining and sentences:
        remaining = ngettext(
            "Repeat the action for the remaining {count} task.",
            "Repeat the action for the remaining {count} tasks.",
            outcome.remaining,
        )
        sentences.append(remaining.format(count=outcome.remaining))
    if outcome.error:
        # "Nothing was done" would be untrue after the first batch.
        sentences.append(str(outcome.error) if outcome.changed else describe_error(outcome.error))
    return " ".join(sentences)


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


@operator_action(Action.RUN_SCHEDULE, lambda attempt: attempt.name)
def run_now(attempt: ActionAttempt, name: str) -> ActionResult:
    """Enqueue an extra run of a periodic task."""
    result_id = operations.run_schedule(name, **attempt.audit)
    return ActionResult(format_lazy(_("Enqueued {name} as task {id}."), name=name, id=result_id))
