"""Django admin pages for queues, messages and bulk operations."""

import hashlib
from importlib import import_module
from typing import Any

from django.contrib import admin
from django.db.models import F, Q
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.columns import AdminColumns, display_value
from coordination.base.admin.health_column import HealthColumnAdmin
from coordination.base.admin.model_admins import (
    InterventionAdmin,
    ReadOnlyAdmin,
    StatusFilter,
)
from coordination.base.admin.operator_actions import ActionAttempt
from coordination.queues.bulk.tables import QueueSweep
from coordination.queues.observe.records import QueueRecord
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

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
    readers={
        "error": lambda row: _readable(row.error),
        "life": lambda row: [
            step | {"error": _readable(step["error"])} if step.get("error") else step
            for step in row.life
        ],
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
    WINDOWED = tuple(CHOICES)


@admin.register(QueueRecord)
class QueueRecordAdmin(HealthColumnAdmin):
    actions_module = "coordination.queues.actions"
    form_fields = {
        "shown": "shown_count:{row.key}",
        "last_seq": "last_seq:{row.key}",
        "previewed": "previewed:{row.key}",
    }
    name_field = "name"
    audit_object = "queue"
    health_scopes = {"queue": "key", "store": "store"}
    count_format = ngettext_lazy("{count} queue", "{count} queues", "count")
    confirmation_template = "admin/coordination/confirm_queues.html"
    list_display = (*QUEUE.pick("name", "store", "ready", "in_flight", "delayed", "dead"), "status")
    list_filter = (QueueFilter, QUEUE.filter("store"))
    fieldsets = (
        QUEUE.fieldset(None, "name", "store", "publishing_paused", "consuming_paused", "seen_at"),
        QUEUE.fieldset(_("Messages"), "ready", "delayed", "in_flight", "oldest_at", "max_length"),
        QUEUE.fieldset(_("Dead letters"), "dead", "dead_letter"),
        QUEUE.fieldset(
            _("Totals"),
            "published",
            "moved_in",
            "redriven",
            "delivered",
            "lapsed",
            "acked",
            "died",
            "expired",
            "purged",
            "moved_out",
        ),
        QUEUE.fieldset(_("Consistency"), "disputed", "gap_at", "event_at"),
        QUEUE.fieldset(_("Details"), "options", "extra", collapsed=True),
    )
    search_fields = ("name",)
    ordering = ("-dead", "key")

    @admin.display(description=_("status"))
    def status(self, row: QueueRecord) -> Text:
        conditions = (
            (row.disputed, _("with a violation")),
            (row.publishing_paused, _("publishing paused")),
            (row.consuming_paused, _("consuming paused")),
        )
        return display_value(", ".join(str(label) for applies, label in conditions if applies))

    def changed_values(self, attempt: ActionAttempt, result: ActionResult) -> dict[str, Any]:
        """Refresh the records themselves, because an action changes related queues too."""
        import_module(self.actions_module).resample(attempt, result)
        return {}

    def posted_form(self, request: HttpRequest, row: Any) -> dict[str, str]:
        """Add an idempotency key, so that submitting the page twice acts only once.

        It derives from the field `asked`, which is unique to each confirmation page.
        """
        identity = f"{request.POST.get('asked', '')} {request.POST.get('action')} {row.key}"
        op = hashlib.blake2b(identity.encode(), digest_size=12).hexdigest()
        return super().posted_form(request, row) | {"op": op}


class MessageRecordAdmin(InterventionAdmin):
    """The page of messages. Its subclass `TaskMessageAdmin` is the one that is registered."""

    actions_module = "coordination.queues.message_actions"
    name_field = "message"
    audit_object = "queue"
    count_format = ngettext_lazy("{count} message", "{count} messages", "count")
    confirmation_template = "admin/coordination/confirm_messages.html"
    list_display = MESSAGE.pick("key", "message", "state", "attempts", "error")
    list_display_links = MESSAGE.pick("message")
    list_filter = (MessageFilter, MESSAGE.filter("state"))
    fieldsets = (
        MESSAGE.fieldset(None, "message", "key", "state", "priority", "group"),
        MESSAGE.fieldset(_("Delivery"), "attempts", "node", "error", "source", "went_to"),
        MESSAGE.fieldset(_("Times"), "published_at", "due_at", "taken_at", "until", "ended_at"),
        MESSAGE.fieldset(_("Details"), "life", collapsed=True),
    )
    search_fields = ("message", "key")
    ordering = ("-id",)
    window_column = "id"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(message=search)

    def failure_key(self, row: Any) -> tuple[str, ...]:
        return "message", f"{row.key.partition(' ')[0]} {row.message}"

    def audit_target(self, row: Any) -> tuple[str, dict[str, str]]:
        store, _space, name = row.key.partition(" ")
        return name, {"store": store, "message_id": row.message}

    def changed_values(self, attempt: ActionAttempt, result: ActionResult) -> dict[str, Any]:
        return {"state": "purged" if attempt.action is Action.DISCARD_MESSAGE else "moved"}

    def confirmation_row(self, row: Any) -> dict[str, Any]:
        return {name: MESSAGE.text(row, name) for name in ("state", "error")}


@admin.register(QueueSweep)
class QueueSweepAdmin(ReadOnlyAdmin):
    list_display = (
        *BULK_OPERATION.pick("began_at", "verb", "queue"),
        "progress",
        *BULK_OPERATION.pick("state", "actor"),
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
    window_column = "began_at"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(state="running")

    @admin.display(description=_("progress"))
    def progress(self, row: QueueSweep) -> str:
        return _("{count} of at most {limit}").format(
            count=f"{row.done:,}", limit=f"{row.at_most:,}"
        )


def _readable(error: str) -> str:
    # The admin is imported at start-up, and the stores only on first use.
    from coordination.queues.stores.message_encryption import readable_error

    return readable_error(error)
