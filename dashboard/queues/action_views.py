"""POST views that pause and resume a queue, and that control its bulk operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST

from coordination.queues import operations
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.observe import sampler
from coordination.queues.operations import BulkRequest, QueueRef

from ..database import records_alias
from ..format.humanize import number
from ..format.links import queue_url
from ..web.actions import authorize, posted_reason, run_action
from ..web.permissions import (
    CAN_MANAGE_QUEUES,
    CAN_PURGE,
    ActionPermission,
    ViewFunction,
    viewer_required,
)

CONFIRM_DIGITS: Final = 6
_NUMBER_DIGITS: Final = 15


def pause(request: HttpRequest, queue: QueueRef, username: str) -> str:
    """Pause publishing, consuming or both."""
    publishing, consuming = (
        request.POST.get(field) == "1" for field in ("publishing", "consuming")
    )
    if not operations.pause(
        queue,
        publishing=publishing,
        consuming=consuming,
        actor=username,
        reason=posted_reason(request),
    ):
        return _("Nothing was changed: the queue is already paused in this way.")
    if not publishing:
        return _("Paused consuming. Consumers can still settle messages in flight.")
    if not consuming:
        return _("Paused publishing. Queued messages are still delivered.")
    return _("Paused publishing and consuming. Consumers can still settle messages in flight.")


def resume(request: HttpRequest, queue: QueueRef, username: str) -> str:
    """Resume publishing and consuming."""
    if operations.resume(queue, actor=username, reason=posted_reason(request)):
        return _("Resumed publishing and consuming.")
    return _("Nothing was changed: the queue is no longer paused.")


def start_bulk_operation(verb: BulkAction) -> Callable[[HttpRequest, QueueRef, str], str]:
    """Return an action that redrives, purges or moves a queue's messages.

    It affects at most as many messages as the confirmation dialog displayed.
    """

    def action(request: HttpRequest, queue: QueueRef, username: str) -> str:
        order = BulkRequest(
            op=request.POST.get("op", ""),
            verb=verb,
            place=queue,
            at_most=posted_number(request, "shown") or 0,
            to=request.POST.get("to", "").strip(),
        )
        return describe_progress(
            operations.start_bulk(order, actor=username, reason=posted_reason(request))
        )

    return action


def resume_bulk_operation(request: HttpRequest, queue: QueueRef, username: str) -> str:
    """Resume a bulk operation that has stopped or stalled."""
    return describe_progress(operations.resume_bulk(request.POST.get("op", ""), actor=username))


def stop_bulk_operation(request: HttpRequest, queue: QueueRef, username: str) -> str:
    """Stop a bulk operation."""
    return describe_progress(operations.stop_bulk(request.POST.get("op", ""), actor=username))


def describe_progress(row: QueueSweep) -> str:
    """Describe the progress of a bulk operation."""
    counts = {"done": number(row.done), "total": number(row.at_most)}
    if row.state == BulkState.DONE:
        return {
            "redrive": _("{done} redriven. Newer messages were not affected."),
            "purge": _("{done} purged. Newer messages were not affected."),
            "move": _("{done} moved. Newer messages were not affected."),
        }[row.verb].format(**counts)
    progress = {
        "redrive": _("{done} of at most {total} redriven"),
        "purge": _("{done} of at most {total} purged"),
        "move": _("{done} of at most {total} moved"),
    }[row.verb].format(**counts)
    if row.state == BulkState.RUNNING:
        text = _("In progress: {progress}. The operation continues in the background.")
    elif row.state == BulkState.STOPPED:
        text = _("Stopped: {progress}. Completed steps are not undone.")
    else:
        text = _("Failed: {progress}. {error}")
    return text.format(progress=progress, error=row.error)


def resample(store: str, *names: str) -> None:
    """Refresh the named queues' recorded statistics, so that pages show an action's effect."""
    sampler.resample(records_alias(), store, [name for name in names if name.isprintable()])


def confirmation_text(count: int) -> str:
    """Return the digits that the operator types to confirm an action on `count` messages."""
    return str(count)[-CONFIRM_DIGITS:]


def posted_number(request: HttpRequest, field: str) -> int | None:
    """Return a posted whole number: None if the field is missing, and 0 if it is invalid."""
    if field not in request.POST:
        return None
    text = request.POST[field][:_NUMBER_DIGITS]
    return int(text) if text.isdecimal() else 0


def _action_view(
    permission: ActionPermission,
    action: Callable[[HttpRequest, QueueRef, str], str],
    *,
    needs_reason: bool,
    confirm_count: bool = False,
) -> ViewFunction[...]:
    """Build a POST view that runs an action on a queue and redirects to the queue's page.

    Args:
        permission: The permission that the action requires.
        action: Takes the request, the queue and the user name, and returns the message to display.
        needs_reason: Whether the operator must give a reason.
        confirm_count: Whether the operator must type the number of affected messages.
    """

    @require_POST
    @viewer_required
    def view(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
        username = authorize(request, permission)
        queue = QueueRef(store=store, name=name or request.GET.get("name", ""))
        url = queue_url(queue.store, queue.name)
        shown = posted_number(request, "shown") or 0
        confirm = confirmation_text(shown) if confirm_count else None

        def run() -> str:
            text = action(request, queue, username)
            resample(store, queue.name, request.POST.get("to", "").strip())
            return text

        return run_action(request, url, run, needs_reason=needs_reason, confirm=confirm)

    return view


pause_view: Final = _action_view(CAN_MANAGE_QUEUES, pause, needs_reason=True)
resume_view: Final = _action_view(CAN_MANAGE_QUEUES, resume, needs_reason=True)
redrive_view: Final = _action_view(
    CAN_MANAGE_QUEUES, start_bulk_operation(BulkAction.REDRIVE), needs_reason=True
)
move_view: Final = _action_view(
    CAN_MANAGE_QUEUES, start_bulk_operation(BulkAction.MOVE), needs_reason=True, confirm_count=True
)
purge_view: Final = _action_view(
    CAN_PURGE, start_bulk_operation(BulkAction.PURGE), needs_reason=True, confirm_count=True
)
resume_operation_view: Final = _action_view(
    CAN_MANAGE_QUEUES, resume_bulk_operation, needs_reason=False
)
stop_operation_view: Final = _action_view(
    CAN_MANAGE_QUEUES, stop_bulk_operation, needs_reason=False
)
