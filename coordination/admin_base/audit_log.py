"""The audit log as the dashboard and the admin list it: one row for each action."""

from __future__ import annotations

from typing import Any

from django.db.models import QuerySet
from django.db.models.functions import Coalesce

from coordination.audit.tables import AuditEntry


def audited_actions(using: str) -> QuerySet[Any]:
    """Return each action's first entry, annotated with the `final_*` columns of its result.

    An action without a result entry has its own values in those columns.
    """
    final = {
        f"final_{column}": Coalesce(f"result__{column}", column)
        for column in ("status", "before", "after", "error")
    }
    return AuditEntry.objects.using(using).filter(intent=None).annotate(**final)
