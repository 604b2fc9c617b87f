"""The actions on single messages that the admin and the dashboard offer.

The attempt names the queue in which the operator saw the message.
"""

from dataclasses import replace

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionMessage,
    AdminAction,
    operator_action,
)
from coordination.queues import operations
from coordination.queues.actions import queue_ref
from coordination.queues.operations import QueueRef
from coordination.security.audit.actions import Action


def _unavailable(attempt: ActionAttempt) -> ActionMessage:
    text = _("The message is no longer in {queue}, or is reserved, so nothing was done.")
    return ActionMessage(format_lazy(text, queue=attempt.name))


@operator_action(
    Action.REQUEUE_MESSAGE,
    queue_ref,
    AdminAction(
        "requeue",
        _("Redrive dead letters"),
        applies=lambda row: row.source and row.state == "waiting",
    ),
)
def requeue(attempt: ActionAttempt, queue: QueueRef) -> ActionMessage:
    """Move a dead letter back to its source queue."""
    source = replace(queue, name=attempt.record.source)
    if attempt.in_admin and not source.name:
        raise ActionInputError(_("The message is not a dead letter, so nothing was done."))
    if not operations.requeue(source, attempt.record.message, **attempt.audit):
        return _unavailable(attempt)
    text = _("Requeued to {queue}. The attempt count was reset.")
    return ActionMessage(format_lazy(text, queue=source.name))


@operator_action(Action.MOVE_MESSAGE, queue_ref)
def move(attempt: ActionAttempt, queue: QueueRef) -> ActionMessage:
    """Move a message to another queue in the same store."""
    to = attempt.form.get("to", "").strip()
    if not operations.move(queue, attempt.record.message, to=to, **attempt.audit):
        return _unavailable(attempt)
    return ActionMessage(format_lazy(_("Moved to {queue}. The attempt count was reset."), queue=to))


@operator_action(
    Action.DISCARD_MESSAGE,
    queue_ref,
    AdminAction("discard", _("Delete messages"), applies=lambda row: row.state == "waiting"),
)
def discard(attempt: ActionAttempt, queue: QueueRef) -> ActionMessage:
    """Delete a message."""
    if not operations.discard(queue, attempt.record.message, **attempt.audit):
        return _unavailable(attempt)
    text = _("The message was deleted from {queue}.")
    return ActionMessage(format_lazy(text, queue=queue.name))
