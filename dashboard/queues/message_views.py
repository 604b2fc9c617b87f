"""Views for a message's detail page and its actions."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe

from coordination.base.admin.operator_actions import ActionAttempt
from coordination.django_tasks.message_tasks import MessageTask, find_tasks, task_in_body
from coordination.exceptions import CoordinationError
from coordination.queues import operations
from coordination.queues.actions import resample
from coordination.queues.core.choices import MessageRecordState
from coordination.queues.core.types import BATCH_MAX, PeekedMessage
from coordination.queues.observe.projection import HISTORY_LENGTH
from coordination.queues.operations import QueueRef
from coordination.security.audit.actions import Action

from ..event_log.failures import recent_failures
from ..format.links import message_url, queue_url
from ..format.timestamps import epoch_ms
from ..limits import BODY_CHARS
from ..package import reverse_page
from ..web.actions import ActionPage, disabled_reason
from ..web.page import render_page
from ..web.permissions import may, viewer_required
from . import detail_queries
from .action_views import unsupported_actions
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


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageBody:
    """The body and headers of a message, as currently held by its store."""

    text: str = ""
    headers: str = ""
    state: str = ""
    last_error: str = ""
    """The error of the last attempt."""
    cut: bool = False
    task: MessageTask | None = None
    error: str = ""
    """Why the body is unavailable, for example because the store cannot be reached."""
    has_left: bool = False
    """Whether the message has left the queue, although the observer's record still lists it."""


@require_safe
@viewer_required
def message_detail(request: HttpRequest, store: str, message_id: str) -> HttpResponse:
    """Render a message's page, with its body from the store and its history from the records."""
    rows, stored = detail_queries.locate_message(store, message_id, request.GET.get("queue", ""))
    if not rows:
        raise _not_found(store, message_id)
    last = _current_row(rows)
    body = _format_body(masked_message(stored)) if stored else _fetch_body(last)
    failures = recent_failures("message", f"{store} {message_id}")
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
        task=find_tasks(store, [message_id]).get(message_id, body.task),
        places=rows,
        life=_history(rows),
        history_length=HISTORY_LENGTH,
        is_history_cut=any(len(each.life) >= HISTORY_LENGTH for each in rows),
        attempts=max([*(each.attempts for each in rows), *(each.attempt for each in failures)]),
        failures=failures,
        reveal_name=f"{store} {message_id} {last.queue}" if stored else f"{store} {message_id}",
        dead_letters_url=queue_url(store, last.source or last.queue, route="dead-letters"),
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
        task=task_in_body(stored.body),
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
    unavailable = (
        unavailable or unsupported_actions(QueueRef(store=row.store, name=row.queue))["pick"]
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


def _displayed_row(attempt: ActionAttempt) -> MessageRow:
    """Return the message's row in the queue that the form names, since a message can move."""
    message_id = attempt.details["message_id"]
    for row in reversed(detail_queries.locate_message(attempt.store, message_id, attempt.name)[0]):
        if row.queue == attempt.name:
            return row
    raise _not_found(attempt.store, message_id)


def _url_after(attempt: ActionAttempt) -> str:
    """Return the message's page. Without a record, it has none once it has left its queue."""
    message_id = attempt.details["message_id"]
    if detail_queries.message_rows(attempt.store, message_id):
        return message_url(attempt.store, message_id)
    return queue_url(attempt.store, attempt.name, route="dead-letters")


ACTIONS: Final = ActionPage(
    lambda request, **_route: ("queue", request.POST.get("queue", "")),
    _url_after,
    after=resample,
    record=_displayed_row,
)
