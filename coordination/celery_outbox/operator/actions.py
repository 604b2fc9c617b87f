"""The operator actions on Celery tasks, with their wording."""

from typing import Final

from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.base.admin.posted_filter import posted_filter
from coordination.base.admin.task_actions import (
    TaskChange,
    audit_name,
    bulk_message,
    posted_task_ids,
)
from coordination.celery_outbox.core.states import DISCARDABLE, REPAIRABLE, CeleryState
from coordination.celery_outbox.operator.databases import in_each
from coordination.celery_outbox.operator.interventions import change_messages
from coordination.celery_outbox.row_changes import messages
from coordination.connections.django_db.connecting import one_line
from coordination.exceptions import StoreUnavailable
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention

_DISCARDABLE: Final = (*DISCARDABLE, CeleryState.FAILED)
CHANGES: Final = {
    Action.RESEND_CELERY_TASK: TaskChange(
        states=REPAIRABLE,
        rule=_(
            "Only failed, lost and held tasks whose arguments are stored can be sent again. "
            "Without ENCRYPTION, a task's secret arguments are deleted when it fails or is lost."
        ),
        effect=_(
            "A failed or lost task may have done part of its work, which it then repeats. A failed "
            "task keeps its id, its retries start over, and its chain goes on. A chord that has "
            "already failed stays failed."
        ),
        title=ngettext_lazy("Send {count} task again", "Send {count} tasks again", "count"),
        done=ngettext_lazy(
            "The sweeper will send {count} task again.",
            "The sweeper will send {count} tasks again.",
            "count",
        ),
    ),
    Action.DISCARD_CELERY_TASK: TaskChange(
        states=_DISCARDABLE,
        rule=_("Only unstarted, failed, lost and held tasks can be discarded."),
        effect=_(
            "A discarded task never runs, and its arguments are deleted. If it has no result yet, "
            "it ends as revoked, and its chord fails."
        ),
        title=ngettext_lazy("Discard {count} task", "Discard {count} tasks", "count"),
        done=ngettext_lazy("Discarded {count} task.", "Discarded {count} tasks.", "count"),
    ),
}


def _change_tasks(attempt: ActionAttempt, ids: list[str]) -> ActionMessage:
    change = CHANGES[attempt.action]
    located = in_each(
        lambda using: dict(messages(using).filter(pk__in=ids).values_list("pk", "task_id"))
    )
    task_ids = [task_id for rows in located.found.values() for task_id in rows.values()]
    if len(task_ids) < len(ids):
        for using, error in located.errors.items():
            failure = StoreUnavailable(f"The database {using!r} has failed: {one_line(error)}")
            with intervention(
                attempt.action, object=attempt.object, name=attempt.name, **attempt.audit
            ):
                raise failure from error
    outcome = change_messages(
        attempt.action,
        {using: list(rows) for using, rows in located.found.items() if rows},
        states=change.states,
        missing=len(ids) - len(task_ids),
        before={"filter": posted_filter(attempt)}
        | ({"task_id": task_ids[0]} if len(task_ids) == 1 else {}),
        name=audit_name(task_ids),
        **attempt.audit,
    )
    return bulk_message(change, outcome)


send_again = operator_action(
    Action.RESEND_CELERY_TASK,
    posted_task_ids,
    AdminAction("send_again", _("Send again"), applies=lambda row: row.state in REPAIRABLE),
)(_change_tasks)

discard = operator_action(
    Action.DISCARD_CELERY_TASK,
    posted_task_ids,
    AdminAction("discard", _("Discard"), applies=lambda row: row.state in _DISCARDABLE),
)(_change_tasks)
