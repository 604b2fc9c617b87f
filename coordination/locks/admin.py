"""Django admin pages for locks."""

from datetime import timedelta
from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.db.models.functions import Coalesce, Now
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.columns import EMPTY, AdminColumns, display_value
from coordination.base.admin.durations import duration, span
from coordination.base.admin.health_column import HealthColumnAdmin
from coordination.base.admin.model_admins import (
    ReadOnlyAdmin,
    StatusFilter,
)
from coordination.base.admin.operator_actions import ActionAttempt
from coordination.locks.observe.record_lookups import IN_USE_OR_VIOLATED, has_name, held_duration
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

_ENDS = {
    "released": _("released"),
    "expired": _("expired"),
    "forced": _("force-released"),
    "unseen": _("unknown"),
}
LOCK = AdminColumns(
    {
        "name": _("name"),
        "kind": _("kind"),
        "store": _("store"),
        "owner": _("owner"),
        "token": _("fencing token"),
        "until": _("lease until"),
        "holding": _("number of holders"),
        "holders": _("holders"),
        "waiting": _("number of waiters"),
        "waiting_since": _("waiting since"),
        "waiters": _("waiters"),
        "last_end": _("end of the last grant"),
        "changed_at": _("changed at"),
        "hold_ms_p95": _("hold time, p95"),
        "disputed": _("violation"),
        "gap": _("events lost"),
    },
    labels={
        "kind": {
            "lock": _("lock"),
            "semaphore": _("semaphore"),
            "election": _("election"),
            "barrier": _("barrier"),
        },
        "last_end": _ENDS,
    },
    readers={"hold_ms_p95": lambda row: None if row.hold_ms_p95 is None else span(row.hold_ms_p95)},
)
GRANT = AdminColumns(
    {
        "key": _("lock"),
        "token": _("fencing token"),
        "mode": _("mode"),
        "owner": _("owner"),
        "context": _("thread or task"),
        "request": _("request id"),
        "asked_at": _("requested at"),
        "granted_at": _("granted at"),
        "until": _("lease until"),
        "renewals": _("renewals"),
        "ended_at": _("ended at"),
        "ended": _("end of the grant"),
        "actor": _("operator"),
        "reason": _("reason"),
    },
    labels={
        "mode": {
            "exclusive": _("exclusive"),
            "shared": _("shared"),
            "permit": _("semaphore permit"),
            "party": _("barrier party"),
        },
        "ended": _ENDS,
    },
)


class LockStatusFilter(StatusFilter):
    """Filters locks by whether they are held, have waiters, are free or failed an audit."""

    CHOICES = {
        "held": (_("held"), {"holding__gt": 0}),
        "waited for": (_("waited for"), {"waiting__gt": 0}),
        "free": (_("free"), {"holding": 0}),
        "disputed": (_("with a violation"), {"disputed__gt": ""}),
    }


@admin.register(LockRecord)
class LockRecordAdmin(HealthColumnAdmin):
    actions_module = "coordination.locks.actions"
    form_fields = {"tokens": "shown_tokens:{row.key}"}
    name_field = "name"
    audit_object = "lock"
    health_scopes = {"lock": "key", "store": "store"}
    count_format = ngettext_lazy("{count} lock", "{count} locks", "count")
    confirmation_template = "admin/coordination/confirm_locks.html"
    list_display = (
        *LOCK.pick("name", "store", "owner"),
        "held_for",
        "waiters_in_line",
        *LOCK.pick("token", "disputed"),
    )
    list_filter = (LockStatusFilter, LOCK.filter("kind"), LOCK.filter("store"))
    fieldsets = (
        LOCK.fieldset(None, "name", "kind", "store", "changed_at"),
        LOCK.fieldset(
            _("Holders"), "owner", "holding", "token", "until", "last_end", "hold_ms_p95"
        ),
        LOCK.fieldset(_("Waiters"), "waiting", "waiting_since"),
        LOCK.fieldset(_("Consistency"), "disputed", "gap"),
        LOCK.fieldset(_("Details"), "holders", "waiters", collapsed=True),
    )
    search_fields = ("name", "owner")
    ordering = ("-waiting", "key")
    window_column = "changed_at"

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        records: QuerySet[Any] = super().get_queryset(request).annotate(held=held_duration(Now()))
        return records

    def always_listed(self, search: str, using: str) -> Q:
        return IN_USE_OR_VIOLATED | has_name([search], using)

    # As NULL, free locks would come before the lock that has been held longest.
    @admin.display(description=_("Held for"), ordering=Coalesce("held", timedelta(0)))
    def held_for(self, record: Any) -> str:
        if record.held is None:
            return EMPTY
        return duration(record.held // timedelta(milliseconds=1))

    @admin.display(description=_("waiters"), ordering="waiting")
    def waiters_in_line(self, record: LockRecord) -> Text:
        if not record.waiting:
            return "0"
        text = _("{count}, next {owner}")
        return display_value(text.format(count=record.waiting, owner=record.waiters[0]["owner"]))

    def changed_values(self, attempt: ActionAttempt, result: ActionResult) -> dict[str, Any]:
        if attempt.action is not Action.FORCE_RELEASE_LOCK:
            return {}
        holders = [
            each for each in attempt.record.holders if str(each["token"]) not in result.value
        ]
        if holders:  # the observer has recorded the next grant
            return {}
        free = {"owner": "", "holding": 0, "holders": [], "held": None, "until": None}
        return free | {"last_end": "forced"}

    def confirmation_row(self, row: Any) -> dict[str, Any]:
        return {"kind": LOCK.text(row, "kind")}


@admin.register(LockGrant)
class LockGrantAdmin(ReadOnlyAdmin):
    list_display = GRANT.pick("key", "owner", "granted_at", "ended", "token")
    list_filter = (GRANT.filter("ended"), GRANT.filter("mode"))
    fieldsets = (
        GRANT.fieldset(None, "key", "token", "mode", "owner", "context", "request"),
        GRANT.fieldset(_("Lease"), "asked_at", "granted_at", "until", "renewals"),
        GRANT.fieldset(_("Outcome"), "ended_at", "ended", "actor", "reason"),
    )
    search_fields = ("key", "owner")
    ordering = ("-granted_at",)
    window_column = "granted_at"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(key=search) | has_name([search], using)
