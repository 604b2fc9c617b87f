"""The audit log as the dashboard and the admin list it: one row for each action."""

from __future__ import annotations

from typing import Any, Final

from django.db.models import QuerySet
from django.db.models.functions import Coalesce

from coordination.security.audit.tables import AuditEntry, EntryStatus

ACTION_FIELDS: Final = (
    "number",
    "at",
    "actor",
    "entry_point",
    "address",
    "action",
    "object",
    "name",
    "reason",
    "final_status",
    "final_error",
    "final_before",
    "final_after",
)
"""The columns of `audited_actions()` that the pages show."""
REJECTED: Final = (EntryStatus.REFUSED, EntryStatus.FAILED)
"""The results of the actions that only a user with the permission `view_audit_log` may see."""


def audited_actions(using: str) -> QuerySet[Any]:
    """Return the first audit log entry of each action, annotated with the action's result.

    An action's result is logged in a second entry, whose columns become the annotations
    `final_status`, `final_before`, `final_after` and `final_error`. If there is no second entry,
    the annotations repeat the first entry's columns.
    """
    final = {
        f"final_{column}": Coalesce(f"result__{column}", column)
        for column in ("status", "before", "after", "error")
    }
    return AuditEntry.objects.using(using).filter(intent=None).annotate(**final)
