"""Reads the filter by which an operator has selected the objects of a bulk action."""

from __future__ import annotations

from typing import Final

from coordination.base.admin.operator_actions import ActionAttempt
from coordination.security.redaction import redact_text

_CHARS_MAX: Final = 1_000
# The admin's parameters that select no rows: order, page, counts, and the way back to the list.
_VIEW_PARAMETERS: Final = ("o", "p", "all", "_facets", "_changelist_filters")


def posted_filter(attempt: ActionAttempt) -> str:
    """Return the filter for the audit log: the dialog's text, or the admin list's parameters."""
    if attempt.in_admin:
        pairs = attempt.request.GET.items()
        text = " ".join(f"{key}={value}" for key, value in pairs if key not in _VIEW_PARAMETERS)
    else:
        text = attempt.form.get("filter", "")
    # An operator may search for a secret, and entries are never deleted.
    return redact_text(text[:_CHARS_MAX])
