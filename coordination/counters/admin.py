"""Django admin pages for counters.

The rows cannot be edited. Admin actions change counters by calling the `operations` module.
"""

import secrets
from dataclasses import dataclass
from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.admin_base.actors import username
from coordination.admin_base.columns import AdminColumns
from coordination.admin_base.model_admins import (
    ActionInputError,
    ActionResult,
    InterventionAdmin,
    StatusFilter,
    confirmed_action,
)
from coordination.audit.actions import Action
from coordination.counters import operations
from coordination.counters.observe.records import CounterRecord
from coordination.counters.operations import DisplayedCounter
from coordination.kernel.reprs import short_repr

EXPECTED_FIELD_PREFIX = "shown:"
"""The name prefix of the hidden form fields on an admin action's confirmation page.

Each field carries the counter value that the operator saw, and the action's op id.
"""

COUNTER = AdminColumns(
    {
        "name": _("name"),
        "store": _("store"),
        "value": _("value"),
        "initial": _("initial value"),
        "minimum": _("minimum"),
        "maximum": _("maximum"),
        "shards": _("shards"),
        "writes": _("writes"),
        "changes": _("recorded changes"),
        "changed_at": _("changed at"),
        "last": _("last change"),
        "disputed": _("violation"),
        "gap": _("events lost"),
    }
)


class CounterStatusFilter(StatusFilter):
    """An admin list filter for counters with an audit violation, lost events or several shards."""

    CHOICES = {
        "disputed": (_("with a violation"), {"disputed__gt": ""}),
        "events lost": (_("events lost"), {"gap": True}),
        "sharded": (_("sharded"), {"shards__gt": 1}),
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterConfirmationRow:
    """One counter on the confirmation page of an admin action.

    The page renders a hidden input whose name is `field` and whose value is `carried`: the
    counter's displayed value and an op id (idempotency key), separated by a comma.
    """

    record: CounterRecord
    field: str
    carried: str


def _adjust(request: HttpRequest, record: CounterRecord, reason: str) -> ActionResult:
    expected, op_id = _expected_state(request, record)
    amount = _parse_int(request.POST.get("amount", ""))
    value = operations.adjust(
        expected, amount, actor=username(request.user), reason=reason, op_id=op_id
    )
    text = _("The counter was adjusted by {amount}. Its value is now {value}.")
    return ActionResult(text=format_lazy(text, amount=f"{amount:+,}", value=f"{value:,}"))


def _reset(request: HttpRequest, record: CounterRecord, reason: str) -> ActionResult:
    expected, op_id = _expected_state(request, record)
    value = operations.reset(expected, actor=username(request.user), reason=reason, op_id=op_id)
    text = _("The counter was reset from {before}. Its value is now {value}.")
    return ActionResult(text=format_lazy(text, before=f"{expected.value:,}", value=f"{value:,}"))


def _parse_int(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        message = _("The amount must be a whole number, not {text}.")
        raise ActionInputError(format_lazy(message, text=short_repr(text, 40))) from None


def _expected_state(request: HttpRequest, record: CounterRecord) -> tuple[DisplayedCounter, str]:
    """Read the counter value that the operator confirmed, and the op id, from the POST data.

    Raises ActionInputError if the form lacks them.
    """
    carried = request.POST.get(f"{EXPECTED_FIELD_PREFIX}{record.key}", "")
    value, _comma, op_id = carried.partition(",")
    if not op_id:
        raise ActionInputError(
            _(
                "The form does not include the value that was displayed. "
                "Reload the page and try again."
            )
        )
    expected = DisplayedCounter(
        name=record.name,
        store=record.store,
        value=_parse_int(value),
        initial=record.initial,
        minimum=record.minimum,
        maximum=record.maximum,
        shards=record.shards,
    )
    return expected, op_id


@admin.register(CounterRecord)
class CounterRecordAdmin(InterventionAdmin):
    audit_object = "counter"
    count_format = ngettext_lazy("{count} counter", "{count} counters", "count")
    confirmation_template = "admin/coordination/confirm_counters.html"
    list_display = COUNTER.pick(
        *("name", "store", "value", "writes", "changes", "changed_at"),
        *("minimum", "maximum", "shards", "disputed"),
    )
    list_filter = (CounterStatusFilter, COUNTER.filter("store"))
    fieldsets = (
        COUNTER.fieldset(None, "name", "store", "value"),
        COUNTER.fieldset(_("Options"), "initial", "minimum", "maximum", "shards"),
        COUNTER.fieldset(_("Activity"), "writes", "changes", "changed_at", "last"),
        COUNTER.fieldset(_("Consistency"), "disputed", "gap"),
    )
    search_fields = ("name",)
    ordering = ("-changed_at",)
    actions = (
        confirmed_action(
            "adjust",
            _("Adjust by an amount"),
            _adjust,
            audited_as=Action.ADJUST_COUNTER,
            button_label=_("Adjust"),
        ),
        confirmed_action(
            "reset",
            _("Reset to the initial value"),
            _reset,
            audited_as=Action.RESET_COUNTER,
            button_label=_("Reset"),
        ),
    )

    def get_queryset(self, request: HttpRequest) -> QuerySet[CounterRecord]:
        """Return one row per counter: that of shard 0, which holds the sum of all the counter's
        shards.
        """
        records: QuerySet[CounterRecord] = super().get_queryset(request)
        return records.filter(shard=0)

    def row_name(self, row: Any) -> str:
        return str(row.name)

    def confirmation_rows(self, rows: list[Any]) -> list[CounterConfirmationRow]:
        return [
            CounterConfirmationRow(
                record=row,
                field=f"{EXPECTED_FIELD_PREFIX}{row.key}",
                carried=f"{row.value},{secrets.token_hex(8)}",
            )
            for row in rows
        ]
