"""Django admin pages for counters."""

from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.health_column import HealthColumnAdmin
from coordination.base.admin.model_admins import (
    StatusFilter,
)
from coordination.base.admin.operator_actions import ActionAttempt, ActionInputError
from coordination.counters.observe.record_lookups import STORED_STATE, total_writes
from coordination.counters.observe.records import CounterRecord
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult

COUNTER = AdminColumns(
    {
        "name": _("name"),
        "store": _("store"),
        "value": _("value"),
        "initial": _("initial value"),
        "minimum": _("minimum"),
        "maximum": _("maximum"),
        "shards": _("shards"),
        "total_writes": _("writes"),
        "changes": _("recorded changes"),
        "changed_at": _("changed at"),
        "last": _("last change"),
        "disputed": _("violation"),
        "gap": _("events lost"),
        "is_deleted": _("deleted"),
    }
)


class CounterStatusFilter(StatusFilter):
    """An admin list filter for counters with an audit violation, lost events or several shards."""

    CHOICES = {
        "disputed": (_("with a violation"), {"disputed__gt": ""}),
        "events lost": (
            _("events lost"),
            {"gap": True, "stored_state__in": ("unknown", "disputed")},
        ),
        "sharded": (_("sharded"), {"shards__gt": 1}),
        "deleted": (_("deleted"), {"stored_state": "deleted"}),
    }
    WINDOWED = ("sharded",)


@admin.register(CounterRecord)
class CounterRecordAdmin(HealthColumnAdmin):
    actions_module = "coordination.counters.actions"
    name_field = "name"
    audit_object = "counter"
    health_scopes = {"counter": "key", "store": "store"}
    count_format = ngettext_lazy("{count} counter", "{count} counters", "count")
    confirmation_template = "admin/coordination/confirm_counters.html"
    list_display = COUNTER.pick(
        "name", "store", "value", "minimum", "maximum", "changed_at", "disputed", "is_deleted"
    )
    list_filter = (CounterStatusFilter, COUNTER.filter("store"))
    fieldsets = (
        COUNTER.fieldset(None, "name", "store", "value", "is_deleted"),
        COUNTER.fieldset(_("Options"), "initial", "minimum", "maximum", "shards"),
        COUNTER.fieldset(_("Activity"), "total_writes", "changes", "changed_at", "last"),
        COUNTER.fieldset(_("Consistency"), "disputed", "gap"),
    )
    search_fields = ("name",)
    ordering = ("-changed_at",)
    window_column = "changed_at"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(disputed__gt="") | Q(name=search)

    def get_queryset(self, request: HttpRequest) -> QuerySet[CounterRecord]:
        """Return one row per counter: that of shard 0, which holds the sum of all the counter's
        shards.
        """
        records = super().get_queryset(request).filter(shard=0).alias(stored_state=STORED_STATE)
        counters: QuerySet[CounterRecord] = records.annotate(
            is_deleted=Q(stored_state="deleted"), total_writes=total_writes()
        )
        return counters

    def changed_values(self, attempt: ActionAttempt, result: ActionResult) -> dict[str, Any]:
        return {"value": result.value, "is_deleted": attempt.action is Action.DELETE_COUNTER}

    def posted_form(self, request: HttpRequest, row: Any) -> dict[str, str]:
        value, _comma, op_id = request.POST.get(f"shown:{row.key}", "").partition(",")
        if not op_id:
            raise ActionInputError(
                _(
                    "The form does not include the value that was displayed. "
                    "Reload the page and try again."
                )
            )
        return {"value": value, "op_id": op_id, "amount": request.POST.get("amount", "")}
