"""POST views that confirm, export and apply an action on a set of messages.

Each view takes the fields of a `Selection`. `scope` is `messages` for the queue's own messages,
`dead_letters` for the messages that failed in it, or `held_dead_letters` for the dead letters that
a dead-letter queue holds. `ids` limits the action to those messages, and `last_seq` to the messages
up to that sequence number.
"""

from __future__ import annotations

import secrets
from typing import Any, Final

from django.core.exceptions import BadRequest
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_POST

from coordination.admin_base.error_messages import describe_error
from coordination.admin_base.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.audit.actions import Action
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.core.events import queue_key
from coordination.queues.operations import QueueRef
from coordination.queues.selection import (
    SCAN_MAX,
    PickOutcome,
    Selection,
    SelectionResult,
    apply,
    preview,
)

from ..format.humanize import number
from ..format.links import queue_url
from ..format.timestamps import now_ms
from ..web.actions import (
    ActionAttempt,
    action_view,
    named,
    redirect_with_message,
)
from ..web.permissions import viewer_required
from ..web.rendering import render_template
from .action_labels import DONE_LABELS, OUTCOMES, action_label, result_label
from .action_views import confirmation_text, describe_progress, posted_number, resample
from .message_export import export_response

_OUTCOMES_KEY: Final = "concord_message_outcomes"
_ACTIONS: Final = {
    BulkAction.REDRIVE: Action.REDRIVE_QUEUE,
    BulkAction.MOVE: Action.MOVE_QUEUE,
    BulkAction.PURGE: Action.PURGE_QUEUE,
}


def _posted_action(request: HttpRequest) -> Action:
    return _ACTIONS[_posted_verb(request)]


@action_view(_posted_action, named("queue"))
def confirm_view(
    request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
) -> HttpResponse:
    """Render an action's confirmation dialog, with the messages that it would affect now."""
    queue, verb = _queue(request, store, name), _posted_verb(request)
    try:
        found = preview(_posted_selection(request, queue), verb)
        has_dead_letter_queue = queue.queue.declared.dead_letter is not None
    except CoordinationError as error:
        return render_template(request, "actions/queue_notice.html", {"text": str(error)})
    if not found.count:
        text = _("The store holds no such messages now, so there is nothing to do.")
        return render_template(request, "actions/queue_notice.html", {"text": text})
    context = {
        "id": "bulk",
        "address": queue_url(store, queue.name, route="queue-apply"),
        "verb": action_label(verb, found),
        "action": verb.value,
        "scope": request.POST["scope"],
        "queue": queue,
        "has_dead_letter_queue": has_dead_letter_queue,
        "preview": found,
        "selection": found.selection,
        "confirm": "" if verb is BulkAction.REDRIVE else confirmation_text(found.count),
        "op": secrets.token_hex(12),
        "scan_max": SCAN_MAX,
        "reason_min": REASON_LENGTH_MIN,
        "reason_max": REASON_LENGTH_MAX,
    }
    return render_template(request, "actions/queue_messages.html", context)


@require_POST
@viewer_required
def export_view(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
    """Download the selected messages with their bodies and headers."""
    queue = _queue(request, store, name)
    try:
        return export_response(_posted_selection(request, queue), request)
    except CoordinationError as error:
        text = _("Nothing was exported: {error}").format(error=error)
        return redirect_with_message(request, queue_url(store, queue.name), text, failed=True)


@action_view(_posted_action, named("queue"))
def apply_view(
    request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
) -> HttpResponse:
    """Redrive, move or purge the selected messages, after the operator has confirmed it."""
    queue, verb = _queue(request, store, name), _posted_verb(request)
    url, to = queue_url(store, queue.name), request.POST.get("to", "").strip()
    shown = posted_number(request, "shown") or 0
    confirm = None if verb is BulkAction.REDRIVE else confirmation_text(shown)
    if invalid := attempt.form_error(confirm=confirm):
        return attempt.refuse(url, invalid)
    try:
        selection = _posted_selection(request, queue)
    except CoordinationError as error:
        return attempt.refuse(url, describe_error(error))
    started_ms = now_ms()
    try:
        result = apply(
            selection,
            verb,
            op=request.POST.get("op", ""),
            at_most=shown,
            to=to,
            actor=attempt.actor,
            reason=attempt.reason,
        )
    except CoordinationError as error:
        return redirect_with_message(request, url, describe_error(error), failed=True)
    resample(store, queue.name, to, *(each.queue for each in result.bulk))
    if selection.ids:
        request.session[_OUTCOMES_KEY] = {
            "url": url,
            "verb": verb.value,
            "key": queue_key(store, selection.queue.name),
            "started_ms": started_ms,
            "outcomes": result.outcomes,
        }
    failed = result.error is not None or any(
        each.state in {BulkState.FAILED, BulkState.STOPPED} for each in result.bulk
    )
    return redirect_with_message(request, url, _describe(selection, verb, result), failed=failed)


def pop_outcomes(request: HttpRequest, url: str) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Remove from the session, and return, the results of the user's last action on page `url`.

    Return `(rows, removed)`. `rows` has a table row with the result for each message. `removed` has
    the `ids` of the messages that the action removed, their queue's `key`, and the action's start
    time `before_ms`.
    """
    if request.session.get(_OUTCOMES_KEY, {}).get("url") != url:
        return [], {"ids": []}
    saved = request.session.pop(_OUTCOMES_KEY)
    badges = OUTCOMES | {PickOutcome.DONE: (DONE_LABELS[saved["verb"]], "ok", "ok")}
    rows = [{"id": id_, "badge": badges[outcome]} for id_, outcome in saved["outcomes"]]
    removed = [id_ for id_, outcome in saved["outcomes"] if outcome == PickOutcome.DONE]
    return rows, {"ids": removed, "key": saved["key"], "before_ms": saved["started_ms"]}


def _describe(selection: Selection, verb: BulkAction, result: SelectionResult) -> str:
    sentences = [describe_progress(each) for each in result.bulk if each.state != BulkState.DONE]
    if not sentences:
        sentences.append(result_label(verb, result.done, dead_letters=selection.dead_letters))
    if gone := sum(outcome is PickOutcome.GONE for _id, outcome in result.outcomes):
        text = ngettext(
            "{count} message was no longer waiting, and was not changed.",
            "{count} messages were no longer waiting, and were not changed.",
            gone,
        )
        sentences.append(text.format(count=number(gone)))
    if result.error is not None:
        sentences.append(_("The action then stopped: {error}").format(error=result.error))
    return " ".join(sentences)


def _queue(request: HttpRequest, store: str, name: str) -> QueueRef:
    return QueueRef(store=store, name=name or request.GET.get("name", ""))


def _posted_verb(request: HttpRequest) -> BulkAction:
    try:
        return BulkAction(request.POST.get("verb", ""))
    except ValueError:
        raise BadRequest("The POST field 'verb' must be 'redrive', 'move' or 'purge'.") from None


def _posted_selection(request: HttpRequest, queue: QueueRef) -> Selection:
    """Return the messages selected in the posted form.

    Raises CoordinationError if, for example, the form's list of message ids is empty.
    """
    scope = request.POST.get("scope", "")
    if scope not in {"messages", "dead_letters", "held_dead_letters"}:
        raise BadRequest(
            "The POST field 'scope' must be 'messages', 'dead_letters' or 'held_dead_letters'."
        )
    ids = tuple(dict.fromkeys(request.POST.get("ids", "").split()))
    if "ids" in request.POST and not ids:
        # An empty selection must never widen to the whole queue.
        raise InvalidArgument(_("No message is selected. Select at least one."))
    holder, source = queue, ""
    if scope == "dead_letters":
        dead_letter = queue.queue.declared.dead_letter
        if dead_letter is None:
            text = _("Queue {name} has no dead-letter queue.")
            raise InvalidArgument(text.format(name=queue.name))
        holder, source = QueueRef(store=queue.store, name=dead_letter), queue.name
    return Selection(
        queue=holder,
        dead_letters=scope != "messages",
        source=source,
        ids=ids,
        last_seq=posted_number(request, "last_seq"),
        previewed=request.POST.get("previewed", ""),
    )
