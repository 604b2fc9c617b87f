"""Views for a message's detail page and its actions."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe

from coordination.audit.actions import Action
from coordination.exceptions import CoordinationError
from coordination.queues import operations
from coordination.queues.core.types import BATCH_MAX, PeekedMessage
from coordination.queues.observe.projection import MessageRecordState
from coordination.queues.operations import QueueRef

from ..format.links import message_url, queue_url
from ..format.timestamps import epoch_ms
from ..limits import BODY_CHARS
from ..package import reverse_page
from ..web.actions import (
    ActionAttempt,
    action_view,
    disabled_reason,
)
from ..web.page import render_page
from ..web.permissions import ViewFunction, may, viewer_required
from . import detail_queries
from .action_views import resample
from .message_content import masked_message
from .message_rows import MessageRow

_STATE_LABELS: Final = {
    "ready": gettext_lazy("Ready"),
    "delayed": gettext_lazy("Delayed"),
    "in_flight": gettext_lazy("In flight"),
}
_HAS_LEFT: Final = gettext_lazy(
    "The message has left the queue, so its body is no longer available."
)
_NOT_AVAILABLE: Final = gettext_lazy(
    "Nothing was changed: the message is no longer in the queue, or a consumer has reserved it."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageBody:
    """The body and headers of a message, as currently held by its store."""

    text: str = ""
    headers: str = ""
    state: str = ""
    last_error: str = ""
    """The error of the last attempt. The observer's record lacks its text if it is encrypted."""
    cut: bool = False
    error: str = ""
    """Why the body is unavailable, for example because the store cannot be reached."""
    has_left: bool = False
    """Whether the message has left the queue, although the observer's record still lists it."""


@require_safe
@viewer_required
def message_detail(request: HttpRequest, store: str, message_id: str) -> HttpResponse:
    """Render a message's page, with its body from the store and its history from the records."""
    rows = detail_queries.message_rows(store, message_id)
    if not rows:
        raise _not_found(store, message_id)
    last = _current_row(rows)
    body = _fetch_body(last)
    return render_page(
        request,
        "message.html",
        title=message_id,
        current="queues",
        crumbs=[
            (_("Queues"), reverse_page("queues")),
            (last.queue, queue_url(store, last.queue)),
        ],
        data={},
        message=last,
        places=rows,
        life=_history(rows),
        attempts=max(each.attempts for each in rows),
        body=body,
        **_actions_context(request, last, has_left=body.has_left),
    )


def _not_found(store: str, message_id: str) -> Http404:
    text = _("No message {id} was found in store {store}.")
    return Http404(text.format(id=message_id, store=store))


def _current_row(rows: tuple[MessageRow, ...]) -> MessageRow:
    """From a message's rows (one per queue), return the one for its current or last queue."""
    present = [each for each in rows if each.is_in_queue]
    return max(present or rows, key=lambda each: each.changed_ms)


def _history(rows: tuple[MessageRow, ...]) -> list[dict[str, Any]]:
    """Return the message's history across all queues, in chronological order."""
    steps = [
        {**step, "queue": each.queue, "at_ms": epoch_ms(step.get("at")) or 0}
        for each in rows
        for step in each.life
    ]
    return sorted(steps, key=lambda step: (step["at_ms"], step.get("event") or 0))


def _fetch_body(row: MessageRow) -> MessageBody:
    """Fetch the message's body from its store, if the message is still in a queue."""
    if not row.is_in_queue:
        return MessageBody(error=str(_HAS_LEFT))
    queue = QueueRef(store=row.store, name=row.queue)
    try:
        stored = operations.find_message(queue, row.message)
        has_left = stored is None and operations.stats(queue).held < BATCH_MAX
    except CoordinationError as error:
        return MessageBody(error=str(error))
    if has_left:
        return MessageBody(error=str(_HAS_LEFT), has_left=True)
    if stored is None:
        return MessageBody(
            error=_("The message is not among the first 1,000 in its queue, or has left the queue.")
        )
    return _format_body(masked_message(stored))


def _format_body(stored: PeekedMessage) -> MessageBody:
    text = json.dumps(stored.body, ensure_ascii=False, default=str, indent=2)
    return MessageBody(
        text=text[:BODY_CHARS],
        headers=json.dumps(dict(stored.headers), ensure_ascii=False, default=str)
        if stored.headers
        else "",
        state=str(_STATE_LABELS[stored.state]),
        last_error=stored.error or "",
        cut=len(text) > BODY_CHARS,
    )


def _actions_context(request: HttpRequest, row: MessageRow, *, has_left: bool) -> dict[str, Any]:
    reserved = (
        _("A consumer has reserved the message")
        if row.state == MessageRecordState.IN_FLIGHT
        else ""
    )
    unavailable = reserved or (
        "" if row.is_in_queue and not has_left else _("The message is no longer in a queue")
    )
    not_dead = unavailable or ("" if row.source else _("The message is not a dead letter"))
    return {
        "disabled_reasons": {
            "requeue": disabled_reason(request, Action.REQUEUE_MESSAGE, not_dead),
            "transfer": disabled_reason(request, Action.MOVE_MESSAGE, unavailable),
            "discard": disabled_reason(request, Action.DISCARD_MESSAGE, unavailable),
        },
        "export_url": queue_url(row.store, row.queue, route="queue-export"),
        "may_requeue": may(request.user, Action.REQUEUE_MESSAGE),
        "may_move": may(request.user, Action.MOVE_MESSAGE),
        "may_purge": may(request.user, Action.DISCARD_MESSAGE),
        "urls": {
            action: message_url(row.store, row.message, route=f"message-{action}")
            for action in ("requeue", "transfer", "discard")
        },
    }


# Actions


def requeue(attempt: ActionAttempt, row: MessageRow) -> str:
    """Move a dead letter back to its source queue."""
    queue = QueueRef(store=row.store, name=row.source)
    if not operations.requeue(queue, row.message, actor=attempt.actor, reason=attempt.reason):
        return str(_NOT_AVAILABLE)
    return _("Requeued to {queue}. The attempt count was reset.").format(queue=row.source)


def transfer(attempt: ActionAttempt, row: MessageRow) -> str:
    """Move a message to another queue in the same store."""
    queue, to = (
        QueueRef(store=row.store, name=row.queue),
        attempt.request.POST.get("to", "").strip(),
    )
    if not operations.move(queue, row.message, to=to, actor=attempt.actor, reason=attempt.reason):
        return str(_NOT_AVAILABLE)
    return _("Moved to {queue}. The attempt count was reset.").format(queue=to)


def discard(attempt: ActionAttempt, row: MessageRow) -> str:
    """Delete a message."""
    queue = QueueRef(store=row.store, name=row.queue)
    if not operations.discard(queue, row.message, actor=attempt.actor, reason=attempt.reason):
        return str(_NOT_AVAILABLE)
    return _("Discarded the message.")


def _action_view(
    action: Action, perform: Callable[[ActionAttempt, MessageRow], str]
) -> ViewFunction[...]:
    """Build a POST view that runs an action on one message.

    A message can move between queues, so the form names the queue in which the operator saw it.
    """

    @action_view(action, lambda request, **_route: ("queue", request.POST.get("queue", "")))
    def view(
        request: HttpRequest, attempt: ActionAttempt, store: str, message_id: str
    ) -> HttpResponse:
        url = message_url(store, message_id)
        displayed = [
            row
            for row in detail_queries.message_rows(store, message_id)
            if row.queue == attempt.name
        ]
        if not displayed:
            raise _not_found(store, message_id)
        row = displayed[0]

        def run() -> str:
            text = perform(attempt, row)
            resample(store, row.queue, request.POST.get("to", "").strip())
            return text

        return attempt.run(url, run)

    return view


requeue_view: Final = _action_view(Action.REQUEUE_MESSAGE, requeue)
transfer_view: Final = _action_view(Action.MOVE_MESSAGE, transfer)
discard_view: Final = _action_view(Action.DISCARD_MESSAGE, discard)
