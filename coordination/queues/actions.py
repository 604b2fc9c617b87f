"""The actions on queues that the admin and the dashboard offer."""

from collections.abc import Mapping

from django.core.exceptions import BadRequest
from django.utils.functional import lazy
from django.utils.text import format_lazy
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.error_messages import describe_error
from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionMessage,
    AdminAction,
    OperatorAction,
    operator_action,
    posted_number,
)
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.queues import operations
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.observe import sampler
from coordination.queues.observe.records import QueueRecord
from coordination.queues.operations import BULK_ACTIONS, BulkRequest, QueueRef
from coordination.queues.result_texts import describe_progress, describe_selection
from coordination.queues.selection import Selection, apply, preview
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text


def queue_ref(attempt: ActionAttempt) -> QueueRef:
    """Return the queue that an attempt names."""
    return QueueRef(store=attempt.store, name=attempt.name)


def resample(attempt: ActionAttempt, result: ActionResult) -> None:
    """Refresh the recorded statistics of the queues that an action has changed."""
    names = [attempt.name, attempt.form.get("to", "").strip()]
    if result.value is not None:
        _selected, applied = result.value
        names += [each.queue for each in applied.bulk]
    using = conf.current().transactions.using
    sampler.resample(using, attempt.store, [name for name in names if name.isprintable()])


@operator_action(
    Action.PAUSE_QUEUE,
    queue_ref,
    AdminAction(
        "pause",
        _("Pause consuming"),
        applies=lambda row: not row.consuming_paused,
        fields={"consuming": "1"},
    ),
)
def pause(attempt: ActionAttempt, queue: QueueRef) -> ActionMessage:
    """Pause publishing, consuming or both."""
    publishing, consuming = (attempt.form.get(each) == "1" for each in ("publishing", "consuming"))
    if not operations.pause(queue, publishing=publishing, consuming=consuming, **attempt.audit):
        text = _("Nothing was changed: the queue is already paused in this way.")
        return ActionMessage(text)
    if not publishing:
        text = _("Paused consuming. Consumers can still settle messages in flight.")
    elif not consuming:
        text = _("Paused publishing. That does not stop the delivery of queued messages.")
    else:
        text = _("Paused publishing and consuming. Consumers can still settle messages in flight.")
    return ActionMessage(text)


@operator_action(
    Action.RESUME_QUEUE,
    queue_ref,
    AdminAction(
        "resume", _("Resume"), applies=lambda row: row.consuming_paused or row.publishing_paused
    ),
)
def resume(attempt: ActionAttempt, queue: QueueRef) -> ActionMessage:
    """Resume publishing and consuming."""
    if operations.resume(queue, **attempt.audit):
        return ActionMessage(_("Resumed publishing and consuming."))
    return ActionMessage(_("The queue was not paused."))


def posted_selection(
    queue: QueueRef, form: Mapping[str, str], record: QueueRecord | None = None
) -> Selection:
    """Return the messages that the form selects.

    `scope` is `messages` for the queue's own messages, `dead_letters` for the messages that failed
    in it, or `held_dead_letters` for the dead letters that a dead-letter queue holds. `ids` limits
    the selection to those messages, and `last_seq` to the messages up to that sequence number.
    With `matching`, the text of a filter, only the `previewed` dead letters are selected.
    The admin passes the `record` whose dead-letter queue its page names.

    Raises CoordinationError if, for example, the list of ids is empty.
    """
    scope = form.get("scope", "")
    if scope not in {"messages", "dead_letters", "held_dead_letters"}:
        raise BadRequest(
            "The POST field 'scope' must be 'messages', 'dead_letters' or 'held_dead_letters'."
        )
    ids = tuple(dict.fromkeys(form.get("ids", "").split()))
    if "ids" in form and not ids:
        # An empty selection must never widen to the whole queue.
        raise InvalidArgument(gettext("No message is selected. Select at least one."))
    return Selection(
        queue=_dead_letter_queue(queue, record) if scope == "dead_letters" else queue,
        dead_letters=scope != "messages",
        source=queue.name if scope == "dead_letters" else "",
        ids=ids,
        last_seq=posted_number(form, "last_seq"),
        previewed=form.get("previewed", ""),
        matching=None if scope == "messages" else form.get("matching"),
    )


def _dead_letter_queue(queue: QueueRef, record: QueueRecord | None) -> QueueRef:
    if name := (record or queue.queue.declared).dead_letter:
        return QueueRef(store=queue.store, name=name)
    text = format_lazy(_("Queue {name} has no dead-letter queue."), name=queue.name)
    if record:
        raise ActionInputError(text)
    raise InvalidArgument(str(text))


def _selection(attempt: ActionAttempt) -> Selection:
    return posted_selection(queue_ref(attempt), attempt.form, attempt.record)


def _shown_count(attempt: ActionAttempt) -> int:
    return posted_number(attempt.form, "shown") or 0


def _on_selection(verb: BulkAction, *admin: AdminAction) -> OperatorAction:
    """Declare an action on the selected messages, of which it affects at most as many as shown.

    The result's value is the `Selection` and its `SelectionResult`.
    """

    @operator_action(
        BULK_ACTIONS[verb],
        _shown_count,
        *admin,
        preview=lambda attempt: preview(_selection(attempt), verb),
        confirm=None if verb is BulkAction.REDRIVE else lambda _attempt, shown: shown,
    )
    def action(attempt: ActionAttempt, shown: int) -> ActionMessage:
        try:
            selection = _selection(attempt)
        except CoordinationError as error:
            raise ActionInputError(describe_error(error)) from error
        if attempt.in_admin and not shown:
            raise ActionInputError(
                _("The page showed no messages for this action, so nothing was done.")
            )
        op, to = attempt.form.get("op", ""), attempt.form.get("to", "").strip()
        result = apply(selection, verb, op=op, at_most=shown, to=to, **attempt.audit)
        text = lazy(describe_selection, str)(selection, verb, result)
        return ActionMessage(text, value=(selection, result))

    return action


def _admin_entry(name: str, description: Text, scope: str) -> AdminAction:
    return AdminAction(
        name,
        description,
        applies=lambda row: row.dead if scope == "dead_letters" else row.ready or row.delayed,
        fields={"scope": scope},
        context={"step": STEP_SIZE},
    )


redrive = _on_selection(
    BulkAction.REDRIVE, _admin_entry("redrive", _("Redrive dead letters"), "dead_letters")
)
move = _on_selection(BulkAction.MOVE)
purge = _on_selection(
    BulkAction.PURGE,
    _admin_entry("purge_dead_letters", _("Purge dead letters"), "dead_letters"),
    _admin_entry("purge", _("Purge ready and delayed messages"), "messages"),
)


def on_whole_queue(verb: BulkAction) -> OperatorAction:
    """Declare a redrive, move or purge that takes a count instead of a selection."""
    confirm = None if verb is BulkAction.REDRIVE else lambda _attempt, shown: shown

    @operator_action(BULK_ACTIONS[verb], _shown_count, confirm=confirm)
    def action(attempt: ActionAttempt, shown: int) -> ActionMessage:
        op, to = attempt.form.get("op", ""), attempt.form.get("to", "").strip()
        request = BulkRequest(op=op, verb=verb, place=queue_ref(attempt), at_most=shown, to=to)
        return ActionMessage(describe_progress(operations.start_bulk(request, **attempt.audit)))

    return action


@operator_action(Action.RESUME_BULK, lambda attempt: attempt.form.get("op", ""), needs_reason=False)
def resume_bulk(attempt: ActionAttempt, op: str) -> ActionMessage:
    """Resume a bulk operation that has stopped or stalled."""
    return ActionMessage(describe_progress(operations.resume_bulk(op, actor=attempt.actor)))


@operator_action(Action.STOP_BULK, lambda attempt: attempt.form.get("op", ""), needs_reason=False)
def stop_bulk(attempt: ActionAttempt, op: str) -> ActionMessage:
    """Stop a bulk operation."""
    return ActionMessage(describe_progress(operations.stop_bulk(op, actor=attempt.actor)))
