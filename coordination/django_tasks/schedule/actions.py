"""The operator actions that pause and resume a schedule, with their wording."""

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.django_tasks.schedule import operations
from coordination.security.audit.actions import Action


@operator_action(
    Action.PAUSE_SCHEDULE,
    lambda attempt: attempt.name,
    AdminAction("pause", _("Pause schedule"), _("Pause"), applies=lambda row: not row.is_paused),
)
def pause(attempt: ActionAttempt, name: str) -> ActionMessage:
    """Stop enqueuing a periodic task."""
    if operations.pause_schedule(name, **attempt.audit):
        return ActionMessage(format_lazy(_("Paused the schedule of {name}."), name=name))
    text = _("The schedule is already paused.")
    return ActionMessage(text)


@operator_action(
    Action.RESUME_SCHEDULE,
    lambda attempt: attempt.name,
    AdminAction("resume", _("Resume schedule"), _("Resume"), applies=lambda row: row.is_paused),
)
def resume(attempt: ActionAttempt, name: str) -> ActionMessage:
    """Let a paused schedule run again at its next time."""
    if operations.resume_schedule(name, **attempt.audit):
        return ActionMessage(format_lazy(_("Resumed the schedule of {name}."), name=name))
    return ActionMessage(_("The schedule is not paused."))
