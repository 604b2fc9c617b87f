"""POST views for the actions on a queue, and on a selection of its messages."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from django.core.exceptions import BadRequest
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST

from coordination.base.admin.error_messages import states_no_effect
from coordination.base.admin.operator_actions import (
    ActionAttempt,
    confirmation_text,
)
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.base.admin.windows import RowWindow
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.queues import actions, operations
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.core.events import queue_key
from coordination.queues.core.types import Capability
from coordination.queues.operations import QueueRef
from coordination.queues.selection import (
    SCAN_MAX,
    PickOutcome,
    encode_previewed,
)
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult

from ..format.links import queue_url
from ..format.timestamps import now_ms
from ..lists.filters import FilterError, parse_filter
from ..web.actions import (
    ActionPage,
    action_view,
    disabled_reason,
    named,
    redirect_with_error,
    run_action,
)
from ..web.permissions import viewer_required
from ..web.rendering import render_template
from .action_labels import DONE_LABELS, OUTCOMES, action_label
from .dead_letter_queries import GRAMMAR, DeadLetterSearch
from .list_queries import get_row
from .message_export import export_response

_DIALOG_ERRORS: Final = 3
_OUTCOMES_KEY: Final = "concord_message_outcomes"
_SELECTION_ACTIONS: Final = {
    BulkAction.REDRIVE: actions.redrive,
    BulkAction.MOVE: actions.move,
    BulkAction.PURGE: actions.purge,
}


ACTIONS: Final = ActionPage(
    named("queue"), lambda attempt: queue_url(attempt.store, attempt.name), after=actions.resample
)


def button_data(request: HttpRequest, queue: QueueRef) -> dict[str, Any]:
    """Return what the script of the buttons needs: their URLs, and why each may be disabled."""
    return {
        "able": unsupported_actions(queue),
        "denied": {
            verb.value: disabled_reason(request, action.audited_as)
            for verb, action in _SELECTION_ACTIONS.items()
        },
        "urls": {
            each: queue_url(queue.store, queue.name, route=f"queue-{each}")
            for each in ("confirm", "export")
        },
    }


def unsupported_actions(queue: QueueRef) -> dict[str, str]:
    """Return, for each action, why the queue's store does not support it, or an empty string."""
    try:
        capabilities = operations.capabilities(queue)
    except CoordinationError as error:
        message = str(error)
        return dict.fromkeys(("pause", "move", "pick", "export", "redrive", "purge"), message)
    unsupported = _("Store {store} does not support this action").format(store=queue.store)
    unreadable = _("Store {store} cannot read messages without consuming them")
    return {
        "pause": "" if Capability.PAUSE in capabilities else unsupported,
        "move": "" if Capability.MOVE in capabilities else unsupported,
        "pick": "" if Capability.PICK in capabilities else unsupported,
        "export": "" if Capability.PEEK in capabilities else unreadable.format(store=queue.store),
        "redrive": "",
        "purge": "",
    }


def _with_matches(
    queue: QueueRef, form: Mapping[str, str]
) -> tuple[Mapping[str, str], Counter[str]]:
    """Add to a form the dead letters that match its filter now, unless they are already fixed.

    Return the form, and the number of added dead letters for each error pattern.
    """
    selection = actions.posted_selection(queue, form)
    if selection.matching is None or selection.previewed:
        return form, Counter()
    try:
        row_filter = parse_filter(selection.matching, GRAMMAR)
    except FilterError as error:
        raise InvalidArgument(str(error)) from error
    found = DeadLetterSearch(selection, exact=True).matching(
        row_filter.with_window(RowWindow(None))
    )
    if form.get("verb") == BulkAction.REDRIVE and not selection.source:
        sources = set(operations.source_queues(selection.queue))
        found = [each for each in found if each.message.source in sources]
    previewed = encode_previewed(selection.queue, [each.message for each in found])
    return {**form, "previewed": previewed}, Counter(each.group.pattern for each in found)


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
        form, errors = _with_matches(queue, attempt.form)
        found = action.preview(replace(attempt, form=form))
        has_dead_letter_queue = queue.queue.declared.dead_letter is not None
    except CoordinationError as error:
        return render_template(
            request, "actions/queue_notice.html", {"id": "bulk", "text": str(error)}
        )
    if not found.count:
        text = _("The store holds no such messages now, so there is nothing to do.")
        return render_template(request, "actions/queue_notice.html", {"id": "bulk", "text": text})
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
        "reorders": Capability.PICK not in operations.capabilities(queue),
        "errors": errors.most_common(_DIALOG_ERRORS),
        "has_more_errors": len(errors) > _DIALOG_ERRORS,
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
        form, _errors = _with_matches(queue, request.POST.dict())
        return export_response(actions.posted_selection(queue, form), request)
    except CoordinationError as error:
        text = str(error)
        if not states_no_effect(text):
            text = _("Nothing was exported: {error}").format(error=text)
        return redirect_with_error(request, queue_url(store, queue.name), text)


@action_view(_posted_action, named("queue"))
def apply_view(
    request: HttpRequest, attempt: ActionAttempt, store: str, name: str = ""
) -> HttpResponse:
    """Redrive, move or purge the selected messages, after the operator has confirmed it."""
    verb, url, started_ms = _posted_verb(request), ACTIONS.url(attempt), now_ms()
    if attempt.name.isprintable() and get_row(queue_key(store, attempt.name)) is None:
        url = queue_url(store, attempt.name, route="dead-letters")  # this page needs no record

    def after(attempt: ActionAttempt, applied: ActionResult) -> None:
        selection, result = applied.value
        actions.resample(attempt, applied)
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
