"""The actions on one object, as `_trail.html` lists them on the object's page."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coordination.base.admin.audit_trail import (
    TRAIL_PARAMETER,
    TRAIL_RESULT_LABELS,
    UNCHANGED,
    TrailSubject,
    read_trail,
)
from coordination.base.admin.history_pages import HistoryCursor, page_links
from coordination.translatable import Text

from ..database import QueryTimeoutError, has_records, query_timeout
from ..format.timestamps import now_ms
from .rows import InterventionRow

_UNCHANGED_BADGE: Final = {"label": TRAIL_RESULT_LABELS[UNCHANGED], "icon": "ended", "hue": "idle"}


@dataclass(frozen=True, slots=True, kw_only=True)
class TrailItem:
    """One action, with its result for the page's object."""

    row: InterventionRow
    badge: Mapping[str, Text]
    is_bulk: bool
    shows_name: bool
    """Whether the page does not make clear which object the entry is named after."""


def audit_trail(
    context: Mapping[str, Any], subject_kind: str, *names: str | list[str], **details: str
) -> dict[str, Any]:
    """Return the variable `trail` of `_trail.html`. The arguments are those of `TrailSubject`."""
    request = context["request"]
    flat = [name for each in names for name in ([each] if isinstance(each, str) else each)]
    cursor = HistoryCursor.requested(request, TRAIL_PARAMETER)
    links = page_links(request, TRAIL_PARAMETER, "")
    trail = {"actions": (), "error": "", "read_ms": now_ms(), "links": links}
    if not has_records():
        return trail
    try:
        with query_timeout() as using:
            subject = TrailSubject(subject_kind, flat, details)
            page = read_trail(using, subject, cursor, may_audit=context["may_audit"])
    except QueryTimeoutError as error:
        return trail | {"error": str(error)}
    actions = [_item(record, subject) for record in page.rows]
    return trail | {"actions": actions, "links": page_links(request, TRAIL_PARAMETER, page.older)}


def _item(record: Mapping[str, Any], subject: TrailSubject) -> TrailItem:
    row = InterventionRow.from_record({**record, "final_status": record["object_status"]})
    is_other = row.name not in subject.names and not record["is_bulk"]
    return TrailItem(
        row=row,
        badge=_UNCHANGED_BADGE if row.result == UNCHANGED else row.badge,
        is_bulk=record["is_bulk"],
        shows_name=is_other or subject.kind == "schedule",  # one page lists all schedules
    )
