"""The read-only admin page of the audit log."""

from __future__ import annotations

from typing import Any

from django.contrib import admin
from django.db import connections
from django.db.models import Q, QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.audit_labels import ACTION_LABELS, ENTRY_POINT_LABELS, RESULT_LABELS
from coordination.base.admin.audit_log import audited_actions
from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.model_admins import ReadOnlyAdmin, StatusFilter
from coordination.security.audit.permissions import VIEW_AUDIT_LOG
from coordination.security.audit.tables import AuditEntry

ENTRY = AdminColumns(
    {
        "number": _("entry number"),
        "at": _("time"),
        "actor": _("operator"),
        "entry_point": _("entry point"),
        "address": _("address"),
        "action": _("action"),
        "object": _("type"),
        "name": _("name"),
        "reason": _("reason"),
        "final_status": _("result"),
        "final_error": _("error"),
        "final_before": _("before"),
        "final_after": _("after"),
    },
    labels={
        "action": ACTION_LABELS,
        "entry_point": ENTRY_POINT_LABELS,
        "final_status": RESULT_LABELS,
    },
)


class ResultFilter(StatusFilter):
    """Filters actions by their result."""

    title = _("result")
    parameter_name = "outcome"
    CHOICES = {status: (label, {"final_status": status}) for status, label in RESULT_LABELS.items()}
    WINDOWED = tuple(RESULT_LABELS)


@admin.register(AuditEntry)
class AuditEntryAdmin(ReadOnlyAdmin):
    view_permission = VIEW_AUDIT_LOG
    list_display = ENTRY.pick(
        "at", "actor", "entry_point", "action", "final_status", "name", "reason"
    )
    list_filter = (ResultFilter, ENTRY.filter("entry_point"), ENTRY.filter("action"))
    fieldsets = (
        ENTRY.fieldset(None, "number", "at", "action", "object", "name", "reason"),
        ENTRY.fieldset(_("Operator"), "actor", "entry_point", "address"),
        ENTRY.fieldset(_("Result"), "final_status", "final_error", "final_before", "final_after"),
    )
    search_fields = ("actor", "name", "reason", "address")
    ordering = ("-at", "-number")
    window_column = "at"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(name=search) | _mentioning(using, search) if search else Q()

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Also find a bulk action by the id of one of its objects, its filter or its task names."""
        found, has_duplicates = super().get_search_results(request, queryset, search_term)
        if text := search_term.strip().strip('"'):
            described = Q(final_before__filter__icontains=text)
            described |= Q(final_before__tasks__icontains=text)
            found |= queryset.filter(described | _mentioning(queryset.db, text))
        return found, has_duplicates

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        return audited_actions(conf.current().transactions.using).order_by(*self.ordering)


def _mentioning(using: str, text: str) -> Q:
    from coordination.base.admin.audit_trail import actions_mentioning  # not needed at start-up

    # Only PostgreSQL has entries.
    return actions_mentioning(using, text) if connections[using].vendor == "postgresql" else Q()
