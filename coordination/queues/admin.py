"""Django admin for queues. Records are read-only, and every action goes through `operations`."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any

from django.contrib import admin, messages
from django.db.models import F, QuerySet
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.actors import username
from coordination.admin_base.columns import AdminColumns
from coordination.admin_base.model_admins import (
    ActionInputError,
    ActionResult,
    AdminAction,
    InterventionAdmin,
    ReadOnlyAdmin,
    StatusFilter,
    confirmed_action,
)
from coordination.audit.actions import Action
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.queues import operations
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.observe.records import MessageRecord, QueueRecord
from coordination.queues.operations import QueueRef
from coordination.queues.selection import Selection, SelectionPreview, apply, preview
from coordination.translatable import Text

BULK_ACTIONS = MappingProxyType(
    {
        "purge": BulkAction.PURGE,
        "purge_dead_letters": BulkAction.PURGE,
        "redrive": BulkAction.REDRIVE,
    }
)
"""The admin actions that affect messages, and what each does to them."""
CONFIRMATION_FIELD = "asked"
"""The name of the hidden form field that holds a unique id of the confirmation page.

The action's idempotency key derives from this id, so submitting the page twice acts only once.
"""
_NUMBER_DIGITS_MAX = 18

QUEUE = AdminColumns(
    {
        "name": _("name"),
        "store": _("store"),
        "ready": _("ready"),
        "in_flight": _("in flight"),
        "delayed": _("delayed"),
        "dead": _("dead letters"),
        "dead_letter": _("dead-letter queue"),
        "oldest_at": _("oldest ready message"),
        "publishing_paused": _("publishing paused"),
        "consuming_paused": _("consuming paused"),
        "max_length": _("maximum length"),
        "published": _("published"),
        "delivered": _("delivered"),
        "acked": _("acked"),
        "died": _("dead-lettered"),
        "expired": _("expired"),
        "purged": _("purged"),
        "redriven": _("redriven"),
        "moved_in": _("moved in"),
        "moved_out": _("moved out"),
        "lapsed": _("expired leases"),
        "disputed": _("violation"),
        "gap_at": _("events last lost at"),
        "seen_at": _("sampled at"),
        "event_at": _("last event at"),
        "options": _("options"),
        "extra": _("store statistics"),
    }
)
MESSAGE = AdminColumns(
    {
        "message": _("message id"),
        "key": _("queue"),
        "state": _("state"),
        "attempts": _("attempts"),
        "priority": _("priority"),
        "group": _("group"),
        "node": _("node"),
        "error": _("last error"),
        "source": _("source queue"),
        "went_to": _("target queue"),
        "published_at": _("published at"),
        "due_at": _("due at"),
        "taken_at": _("reserved at"),
        "until": _("lease until"),
        "ended_at": _("ended at"),
        "life": _("events"),
    },
    labels={
        "state": {
            "waiting": _("waiting"),
            "in_flight": _("in flight"),
            "acked": _("acked"),
            "dead": _("dead-lettered"),
            "expired": _("expired"),
            "purged": _("purged"),
            "moved": _("moved"),
        }
    },
)
BULK_OPERATION = AdminColumns(
    {
        "op": _("operation id"),
        "verb": _("action"),
        "queue": _("queue"),
        "store": _("store"),
        "to": _("target queue"),
        "state": _("state"),
        "done": _("messages processed"),
        "at_most": _("message limit"),
        "error": _("last error"),
        "failures": _("failed steps"),
        "actor": _("operator"),
        "reason": _("reason"),
        "began_at": _("started at"),
        "stepped_at": _("last step at"),
        "ended_at": _("ended at"),
        "ended_by": _("stopped by"),
    },
    labels={
        "verb": {
            "redrive": _("redrive"),
            "purge": _("purge"),
            "move": _("move"),
        },
        "state": {
            "running": _("running"),
            "done": _("done"),
            "stopped": _("stopped"),
            "failed": _("failed"),
        },
    },
)


class QueueFilter(StatusFilter):
    """Filter for queues that may need an operator's attention."""

    CHOICES = {
        "with dead letters": (_("with dead letters"), {"dead__gt": 0}),
        "with messages": (_("with messages"), {"ready__gt": 0}),
        "publishing paused": (_("publishing paused"), {"publishing_paused": True}),
        "consuming paused": (_("consuming paused"), {"consuming_paused": True}),
        "disputed": (_("with a violation"), {"disputed__gt": ""}),
    }


class MessageFilter(StatusFilter):
    """Admin filter for messages: waiting, in flight, dead letters, or failed before.

    Dead letters have no state of their own. They are the waiting messages whose `source` (the queue
    in which they failed) is set.
    """

    CHOICES = {
        "waiting": (_("waiting"), {"state": "waiting"}),
        "in flight": (_("in flight"), {"state": "in_flight"}),
        "dead letters": (_("dead letters"), {"state": "waiting", "source__gt": ""}),
        "failed before": (_("failed before"), {"error__gt": ""}),
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueToConfirm:
    """One queue on the confirmation page of an admin action."""

    record: QueueRecord
    preview: SelectionPreview | None = None
    """The messages that the action would affect.

    The form submits their count and last sequence number, so that later messages are not affected.
    """
    error: str = ""
    """Why the messages could not be counted."""


def _queue_ref(row: QueueRecord) -> QueueRef:
    return QueueRef(store=row.store, name=row.name)


def _selection(row: QueueRecord, action: str) -> Selection | None:
    """Return the messages that the admin's purge or redrive action covers for the queue `row`.

    Return None for a redrive if the queue has no dead-letter queue.
    """
    if action == "purge":
        return Selection(queue=_queue_ref(row))
    if not row.dead_letter:
        return None
    holder = QueueRef(store=row.store, name=row.dead_letter)
    return Selection(queue=holder, dead_letters=True, source=row.name)


def _preview_rows(rows: list[QueueToConfirm], action: str) -> Iterable[QueueToConfirm]:
    """Yield each row of the confirmation page with the count of messages that `action` affects.

    Once a store has failed to respond, its other queues get the same error without another request,
    so that the page waits for only one timeout per store.
    """
    unreachable: dict[str, str] = {}
    for row in rows:
        store, selection = row.record.store, _selection(row.record, action)
        if selection is None or store in unreachable:
            yield replace(row, error=unreachable.get(store, ""))
            continue
        try:
            yield replace(row, preview=preview(selection, BULK_ACTIONS[action]))
        except CoordinationError as error:
            if isinstance(error, StoreUnavailable | OutcomeUnknown):
                unreachable[store] = str(error)
            yield replace(row, error=str(error))


def _pause(request: HttpRequest, row: QueueRecord, reason: str) -> ActionResult:
    done = operations.pause(
        _queue_ref(row),
        publishing=False,
        consuming=True,
        actor=username(request.user),
        reason=reason,
    )
    return ActionResult(
        text=_("Consuming is paused.") if done else _("Consuming was already paused.")
    )


def _resume(request: HttpRequest, row: QueueRecord, reason: str) -> ActionResult:
    done = operations.resume(_queue_ref(row), actor=username(request.user), reason=reason)
    return ActionResult(
        text=_("The queue was resumed.") if done else _("The queue was not paused.")
    )


def _redrive(request: HttpRequest, row: QueueRecord, reason: str) -> ActionResult:
    done = ngettext_lazy(
        "{count:,} dead letter was redriven.", "{count:,} dead letters were redriven.", "count"
    )
    return _run_bulk(request, row, reason, "redrive", done=done)


def _purge(request: HttpRequest, row: QueueRecord, reason: str) -> ActionResult:
    done = ngettext_lazy(
        "{count:,} ready or delayed message was deleted.",
        "{count:,} ready or delayed messages were deleted.",
        "count",
    )
    return _run_bulk(request, row, reason, "purge", done=done)


def _purge_dead_letters(request: HttpRequest, row: QueueRecord, reason: str) -> ActionResult:
    done = ngettext_lazy(
        "{count:,} dead letter was deleted.", "{count:,} dead letters were deleted.", "count"
    )
    return _run_bulk(request, row, reason, "purge_dead_letters", done=done)


def _run_bulk(
    request: HttpRequest, row: QueueRecord, reason: str, action: str, *, done: Text
) -> ActionResult:
    """Purge or redrive the messages that the confirmation page showed for the queue `row`.

    `done` is the success text for the operator, with the placeholder `count`.
    """
    selection = _selection(row, action)
    if selection is None:
        raise ActionInputError(_("The queue has no dead-letter queue, so nothing was done."))
    at_most = _posted_number(request, f"shown_count:{row.key}")
    if not at_most:
        raise ActionInputError(
            _("The page showed no messages for this action, so nothing was done.")
        )
    selection = replace(
        selection,
        last_seq=_posted_number(request, f"last_seq:{row.key}"),
        previewed=request.POST.get(f"previewed:{row.key}", ""),
    )
    identity = f"{request.POST.get(CONFIRMATION_FIELD, '')} {action} {row.key}"
    result = apply(
        selection,
        BULK_ACTIONS[action],
        op=hashlib.blake2b(identity.encode(), digest_size=12).hexdigest(),
        at_most=at_most,
        actor=username(request.user),
        reason=reason,
    )
    if result.error is not None:
        return _stopped_result(result.done, at_most, str(result.error))
    for operation in result.bulk:
        if operation.state != BulkState.DONE:
            return _unfinished_result(operation)
    return ActionResult(text=format_lazy(done, count=result.done))


def _posted_number(request: HttpRequest, field: str) -> int | None:
    """Return a posted whole number: None if the field is missing, and 0 if it is invalid."""
    text = request.POST.get(field)
    if text is None:
        return None
    return int(text) if text.isdecimal() and len(text) <= _NUMBER_DIGITS_MAX else 0


def _unfinished_result(row: QueueSweep) -> ActionResult:
    if row.state != BulkState.RUNNING:
        return _stopped_result(row.done, row.at_most, row.error)
    counts = {"count": f"{row.done:,}", "limit": f"{row.at_most:,}"}
    text = _("Processed so far: {count} of at most {limit}. `concord sweep` does the rest.")
    return ActionResult(text=format_lazy(text, **counts), level=messages.WARNING)


def _stopped_result(done: int, at_most: int, error: str) -> ActionResult:
    counts = {"count": f"{done:,}", "limit": f"{at_most:,}"}
    text = _("The operation stopped after {count} of at most {limit}. {error}")
    return ActionResult(text=format_lazy(text, error=error, **counts), level=messages.ERROR)


def _requeue(request: HttpRequest, row: MessageRecord, reason: str) -> ActionResult:
    if not row.source:
        raise ActionInputError(_("The message is not a dead letter, so nothing was done."))
    store, name = row.key.split(" ", 1)
    ref = QueueRef(store=store, name=row.source)
    if operations.requeue(ref, row.message, actor=username(request.user), reason=reason):
        text = _("The dead letter is back in {queue}.")
        return ActionResult(text=format_lazy(text, queue=row.source))
    return _message_gone(name)


def _discard(request: HttpRequest, row: MessageRecord, reason: str) -> ActionResult:
    store, name = row.key.split(" ", 1)
    ref = QueueRef(store=store, name=name)
    if operations.discard(ref, row.message, actor=username(request.user), reason=reason):
        return ActionResult(
            text=format_lazy(_("The message was deleted from {queue}."), queue=name)
        )
    return _message_gone(name)


def _message_gone(queue: str) -> ActionResult:
    text = _("The message is no longer in {queue}, or is reserved, so nothing was done.")
    return ActionResult(text=format_lazy(text, queue=queue), level=messages.WARNING)


@admin.register(QueueRecord)
class QueueRecordAdmin(InterventionAdmin):
    audit_object = "queue"
    count_format = ngettext_lazy("{count} queue", "{count} queues", "count")
    confirmation_template = "admin/coordination/confirm_queues.html"
    confirmation_context = MappingProxyType({"step": STEP_SIZE})
    list_display = QUEUE.pick(
        *("name", "store", "ready", "in_flight", "delayed", "dead", "oldest_at"),
        *("publishing_paused", "consuming_paused", "acked", "disputed", "seen_at"),
    )
    list_filter = (QueueFilter, QUEUE.filter("store"))
    fieldsets = (
        QUEUE.fieldset(None, "name", "store", "publishing_paused", "consuming_paused", "seen_at"),
        QUEUE.fieldset(_("Messages"), "ready", "delayed", "in_flight", "oldest_at", "max_length"),
        QUEUE.fieldset(_("Dead letters"), "dead", "dead_letter"),
        QUEUE.fieldset(
            _("Totals"),
            *("published", "moved_in", "redriven", "delivered", "lapsed"),
            *("acked", "died", "expired", "purged", "moved_out"),
        ),
        QUEUE.fieldset(_("Consistency"), "disputed", "gap_at", "event_at"),
        QUEUE.fieldset(_("Details"), "options", "extra", collapsed=True),
    )
    search_fields = ("name",)
    ordering = ("-dead", "key")
    actions = (
        confirmed_action(
            "pause",
            _("Pause consuming"),
            _pause,
            audited_as=Action.PAUSE_QUEUE,
            applies=lambda row: not row.consuming_paused,
        ),
        confirmed_action(
            "resume",
            _("Resume"),
            _resume,
            audited_as=Action.RESUME_QUEUE,
            applies=lambda row: row.consuming_paused or row.publishing_paused,
        ),
        confirmed_action(
            "redrive",
            _("Redrive dead letters"),
            _redrive,
            audited_as=Action.REDRIVE_QUEUE,
            applies=lambda row: row.dead,
        ),
        confirmed_action(
            "purge_dead_letters",
            _("Purge dead letters"),
            _purge_dead_letters,
            audited_as=Action.PURGE_QUEUE,
            applies=lambda row: row.dead,
        ),
        confirmed_action(
            "purge",
            _("Purge ready and delayed messages"),
            _purge,
            audited_as=Action.PURGE_QUEUE,
            applies=lambda row: row.ready or row.delayed,
        ),
    )

    def row_name(self, row: Any) -> str:
        return str(row.name)

    def confirmation_rows(self, rows: list[Any]) -> Iterable[Any]:
        return [QueueToConfirm(record=row) for row in rows]

    def confirm_or_run(
        self, request: HttpRequest, queryset: QuerySet[Any], action: AdminAction
    ) -> HttpResponse | None:
        """Add a preview of each queue to the confirmation page of a bulk action."""
        page = super().confirm_or_run(request, queryset, action)
        if action.name in BULK_ACTIONS and isinstance(page, TemplateResponse) and page.context_data:
            page.context_data["rows"] = list(_preview_rows(page.context_data["rows"], action.name))
        return page


@admin.register(MessageRecord)
class MessageRecordAdmin(InterventionAdmin):
    audit_object = "queue"
    count_format = ngettext_lazy("{count} message", "{count} messages", "count")
    confirmation_template = "admin/coordination/confirm_messages.html"
    list_display = MESSAGE.pick(
        *("message", "key", "state", "attempts", "error", "source", "node"),
        *("published_at", "taken_at", "until", "ended_at"),
    )
    list_filter = (MessageFilter, MESSAGE.filter("state"))
    fieldsets = (
        MESSAGE.fieldset(None, "message", "key", "state", "priority", "group"),
        MESSAGE.fieldset(_("Delivery"), "attempts", "node", "error", "source", "went_to"),
        MESSAGE.fieldset(_("Times"), "published_at", "due_at", "taken_at", "until", "ended_at"),
        MESSAGE.fieldset(_("Details"), "life", collapsed=True),
    )
    search_fields = ("message", "key")
    ordering = ("-id",)
    actions = (
        confirmed_action(
            "requeue",
            _("Redrive dead letters"),
            _requeue,
            audited_as=Action.REQUEUE_MESSAGE,
            applies=lambda row: row.source and row.state == "waiting",
        ),
        confirmed_action(
            "discard",
            _("Delete messages"),
            _discard,
            audited_as=Action.DISCARD_MESSAGE,
            applies=lambda row: row.state == "waiting",
        ),
    )

    def row_name(self, row: Any) -> str:
        return str(row.message)

    def audit_target(self, row: Any) -> tuple[str, dict[str, str]]:
        store, _space, name = row.key.partition(" ")
        return name, {"store": store, "message_id": row.message}

    def confirmation_rows(self, rows: list[Any]) -> Iterable[Any]:
        return [
            {
                "record": row,
                "state": MESSAGE.text(row, "state"),
                "error": MESSAGE.text(row, "error"),
            }
            for row in rows
        ]


@admin.register(QueueSweep)
class QueueSweepAdmin(ReadOnlyAdmin):
    list_display = (
        *BULK_OPERATION.pick("began_at", "verb", "queue", "store", "to"),
        "progress",
        *BULK_OPERATION.pick("state", "error", "actor", "reason", "ended_at", "ended_by"),
    )
    list_filter = tuple(map(BULK_OPERATION.filter, ("state", "verb", "store")))
    fieldsets = (
        BULK_OPERATION.fieldset(None, "verb", "queue", "store", "to", "actor", "reason", "op"),
        BULK_OPERATION.fieldset(
            _("Progress"), "state", "done", "at_most", "error", "failures", "ended_by"
        ),
        BULK_OPERATION.fieldset(_("Times"), "began_at", "stepped_at", "ended_at"),
    )
    search_fields = ("queue", "actor", "reason")
    ordering = (F("ended_at").desc(nulls_first=True), "-began_at")

    @admin.display(description=_("progress"))
    def progress(self, row: QueueSweep) -> str:
        return _("{count} of at most {limit}").format(
            count=f"{row.done:,}", limit=f"{row.at_most:,}"
        )
