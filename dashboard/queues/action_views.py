"""POST views for the actions on a queue, and on a selection of its messages."""

from __future__ import annotations

import secrets
from typing import Any, Final

from django.core.exceptions import BadRequest
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST

from coordination.admin_base.operator_actions import (
    ActionAttempt,
    ActionResult,
    confirmation_text,
)
from coordination.admin_base.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.audit.actions import Action
from coordination.exceptions import CoordinationError
from coordination.queues import actions
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.core.events import queue_key
from coordination.queues.observe import sampler
from coordination.queues.operations import QueueRef
from coordination.queues.selection import (
    SCAN_MAX,
    PickOutcome,
)

from ..database import records_alias
from ..format.links import queue_url
from ..format.timestamps import now_ms
from ..web.actions import ActionPage, action_view, named, redirect_with_message, run_action
from ..web.permissions import viewer_required
from ..web.rendering import render_template
from .action_labels import DONE_LABELS, OUTCOMES, action_label
from .message_export import export_response

_OUTCOMES_KEY: Final = "concord_message_outcomes"
_SELECTION_ACTIONS: Final = {
    BulkAction.REDRIVE: actions.redrive,
    BulkAction.MOVE: actions.move,
    BulkAction.PURGE: actions.purge,
}


def resample(attempt: ActionAttempt, _result: ActionResult, *others: str) -> None:
    """Refresh the recorded statistics of the queues that an action changed."""
    names = (attempt.name, attempt.form.get("to", "").strip(), *others)
    sampler.resample(records_alias(), attempt.store, [name for name in names if name.isprintable()])


ACTIONS: Final = ActionPage(
    named("queue"), lambda attempt: queue_url(attempt.store, attempt.name), after=resample
)


def _posted_action(request: HttpRequest) -> Action:
    return _SELECTION_ACTIONS[_posted_verb(request)].audited_as


@action_view(_posted_action, named("queue"))
def confirm_view(
    request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
) -> HttpResponse:
    """Render an action's confirmation dialog, with the messages that it would affect now."""
    queue, verb = actions.queue_ref(attempt), _posted_verb(request)
    action = _SELECTION_ACTIONS[verb]
    assert action.preview is not None
    try:
        found = action.preview(attempt)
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
        "confirm": confirmation_text(found.count) if action.confirm else "",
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
    queue = QueueRef(store=store, name=name or request.GET.get("name", ""))
    try:
        return export_response(actions.posted_selection(queue, request.POST.dict()), request)
    except CoordinationError as error:
        text = _("Nothing was exported: {error}").format(error=error)
        return redirect_with_message(request, queue_url(store, queue.name), text, failed=True)


@action_view(_posted_action, named("queue"))
def apply_view(
    request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
) -> HttpResponse:
    """Redrive, move or purge the selected messages, after the operator has confirmed it."""
    verb, url, started_ms = _posted_verb(request), ACTIONS.url(attempt), now_ms()

    def after(attempt: ActionAttempt, applied: ActionResult) -> None:
        selection, result = applied.value
        resample(attempt, applied, *(each.queue for each in result.bulk))
        if selection.ids:
            request.session[_OUTCOMES_KEY] = {
                "url": url,
                "verb": verb.value,
                "key": queue_key(store, selection.queue.name),
                "started_ms": started_ms,
                "outcomes": result.outcomes,
            }

    return run_action(_SELECTION_ACTIONS[verb], attempt, url, after)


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


def _posted_verb(request: HttpRequest) -> BulkAction:
    try:
        return BulkAction(request.POST.get("verb", ""))
    except ValueError:
        raise BadRequest("The POST field 'verb' must be 'redrive', 'move' or 'purge'.") from None
