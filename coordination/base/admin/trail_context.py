"""The actions on a row's object, as the admin's history page lists them."""

from __future__ import annotations

from typing import Any

from django.db import connections
from django.http import HttpRequest

from coordination import conf
from coordination.base.admin.audit_labels import ACTION_LABELS
from coordination.base.admin.audit_trail import (
    TRAIL_PARAMETER,
    TRAIL_RESULT_LABELS,
    TrailSubject,
    read_trail,
)
from coordination.base.admin.columns import time_element
from coordination.base.admin.history_pages import HistoryCursor, page_links
from coordination.security.audit.permissions import VIEW_AUDIT_LOG, may_view
from coordination.security.redaction import redact_text


def trail_context(request: HttpRequest, model_admin: Any, row: Any) -> dict[str, Any] | None:
    """Return the variable `trail` of `history.html`, or None if the audit log has no such rows."""
    using = conf.current().transactions.using
    if not hasattr(model_admin, "audit_object") or connections[using].vendor != "postgresql":
        return None
    page = read_trail(
        using,
        _subject(model_admin, row),
        HistoryCursor.requested(request, TRAIL_PARAMETER),
        may_audit=may_view(request.user, VIEW_AUDIT_LOG),
    )
    actions = [
        {
            "time": time_element(action["at"]),
            "actor": action["actor"],
            "label": ACTION_LABELS.get(action["action"], action["action"]),
            "result": TRAIL_RESULT_LABELS.get(action["object_status"], action["object_status"]),
            "reason": redact_text(action["reason"]),
        }
        for action in page.rows
    ]
    return {"actions": actions, "links": page_links(request, TRAIL_PARAMETER, page.older)}


def _subject(model_admin: Any, row: Any) -> TrailSubject:
    name, details = model_admin.audit_target(row)
    if "message_id" in details:
        return TrailSubject("message", [details["message_id"]], {"store": details["store"]})
    # The row of a Celery task is one of its messages, and that of Django's task has a message.
    other_ids = [getattr(row, column, "") for column in ("task_id", "message_id")]
    return TrailSubject(model_admin.audit_object, [str(name), *other_ids], details)
