"""POST views that pause and resume a queue, and that control its bulk operations."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from coordination.audit.actions import Action
from coordination.queues import operations
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.observe import sampler
from coordination.queues.operations import BulkRequest, QueueRef

from ..database import records_alias
from ..format.humanize import number
from ..format.links import queue_url
from ..web.actions import (
    ActionAttempt,
    action_view,
    named,
)
from ..web.permissions import ViewFunction

CONFIRM_DIGITS: Final = 6
_NUMBER_DIGITS: Final = 15


def pause(attempt: ActionAttempt, queue: QueueRef) -> str:
    """Pause publishing, consuming or both."""
    publishing, consuming = (
        attempt.request.POST.get(field) == "1" for field in ("publishing", "consuming")
    )
    if not operations.pause(
        queue,
        publishing=publishing,
        consuming=consuming,
        actor=attempt.actor,
        reason=attempt.reason,
    ):
        return _("Nothing was changed: the queue is already paused in this way.")
    if not publishing:
        return _("Paused consuming. Consumers can still settle messages in flight.")
    if not consuming:
        return _("Paused publishing. Queued messages are still delivered.")
    return _("Paused publishing and consuming. Consumers can still settle messages in flight.")


def resume(attempt: ActionAttempt, queue: QueueRef) -> str:
    """Resume publishing and consuming."""
    if operations.resume(queue, actor=attempt.actor, reason=attempt.reason):
        return _("Resumed publishing and consuming.")
    return _("Nothing was changed: the queue is no longer paused.")


def start_bulk_operation(verb: BulkAction) -> Callable[[ActionAttempt, QueueRef], str]:
    """Return a function that starts to redrive, purge or move a queue's messages.

    It affects at most as many messages as the confirmation dialog displayed.
    """

    def action(attempt: ActionAttempt, queue: QueueRef) -> str:
        order = BulkRequest(
            op=attempt.request.POST.get("op", ""),
            verb=verb,
            place=queue,
            at_most=posted_number(attempt.request, "shown") or 0,
            to=attempt.request.POST.get("to", "").strip(),
        )
        return describe_progress(
            operations.start_bulk(order, actor=attempt.actor, reason=attempt.reason)
        )

    return action


def resume_bulk_operation(attempt: ActionAttempt, queue: QueueRef) -> str:
    """Resume a bulk operation that has stopped or stalled."""
    return describe_progress(
        operations.resume_bulk(attempt.request.POST.get("op", ""), actor=attempt.actor)
    )


def stop_bulk_operation(attempt: ActionAttempt, queue: QueueRef) -> str:
    """Stop a bulk operation."""
    return describe_progress(
        operations.stop_bulk(attempt.request.POST.get("op", ""), actor=attempt.actor)
    )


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
    action: Action,
    perform: Callable[[ActionAttempt, QueueRef], str],
    *,
    needs_reason: bool,
    confirm_count: bool = False,
) -> ViewFunction[...]:
    """Build a POST view that runs an action on a queue and redirects to the queue's page.

    Args:
        perform: Runs the action, and returns the message to display.
        needs_reason: Whether the operator must give a reason.
        confirm_count: Whether the operator must type the number of affected messages.
    """

    @action_view(action, named("queue"))
    def view(
        request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
    ) -> HttpResponse:
        queue = QueueRef(store=store, name=attempt.name)
        url = queue_url(queue.store, queue.name)
        shown = posted_number(request, "shown") or 0
        confirm = confirmation_text(shown) if confirm_count else None

        def run() -> str:
            text = perform(attempt, queue)
            resample(store, queue.name, request.POST.get("to", "").strip())
            return text

        return attempt.run(url, run, needs_reason=needs_reason, confirm=confirm)

    return view


pause_view: Final = _action_view(Action.PAUSE_QUEUE, pause, needs_reason=True)
resume_view: Final = _action_view(Action.RESUME_QUEUE, resume, needs_reason=True)
redrive_view: Final = _action_view(
    Action.REDRIVE_QUEUE, start_bulk_operation(BulkAction.REDRIVE), needs_reason=True
)
move_view: Final = _action_view(
    Action.MOVE_QUEUE, start_bulk_operation(BulkAction.MOVE), needs_reason=True, confirm_count=True
)
purge_view: Final = _action_view(
    Action.PURGE_QUEUE,
    start_bulk_operation(BulkAction.PURGE),
    needs_reason=True,
    confirm_count=True,
)
resume_operation_view: Final = _action_view(
    Action.RESUME_BULK, resume_bulk_operation, needs_reason=False
)
stop_operation_view: Final = _action_view(Action.STOP_BULK, stop_bulk_operation, needs_reason=False)
