"""Shows the result of an operator action as a message, in the admin and on the dashboard."""

from dataclasses import replace

from django.contrib import messages
from django.utils.functional import lazy

from coordination.base.admin.error_messages import describe_error
from coordination.exceptions import CoordinationError
from coordination.security.audit.actions import EntryStatus
from coordination.security.audit.results import ActionResult, conclude
from coordination.translatable import Text


def message_level(result: ActionResult) -> int:
    """Return the level of Django's messages, which selects the colour."""
    if result.has_failed:
        return messages.ERROR
    if not result.is_complete:
        return messages.WARNING
    return messages.SUCCESS if result.status is EntryStatus.DONE else messages.INFO


def refused(text: Text) -> ActionResult:
    """Return the result of an action that was not started."""
    return ActionResult(status=EntryStatus.REFUSED, text=text)


def failed(error: CoordinationError) -> ActionResult:
    """Return the result of an action that has raised an error."""
    return replace(conclude(None, error=error), text=lazy(describe_error, str)(error))
