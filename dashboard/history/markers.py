"""The incidents and operator actions (interventions) that are marked on a history chart."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from coordination.health.charts.buckets import Primitive
from coordination.health.records import Incident

from ..interventions.queries import latest_interventions
from .incidents import IncidentRow, overlapping

MARKERS_MAX: Final = 50
"""The maximum number of incidents, and of operator actions, to mark on one chart.

If there are more, the newest are shown.
"""
_AUDITED_OBJECTS: Final[Mapping[str, str]] = {
    Primitive.TRANSACTIONS: "transaction",
    Primitive.CELERY: "celery_task",
    Primitive.LOCKS: "lock",
    Primitive.COUNTERS: "counter",
    Primitive.QUEUES: "queue",
    Primitive.CACHES: "cache",
}
"""The type of object under which the audit log lists the actions of each group of charts."""


def read_markers(using: str, from_ms: int, to_ms: int, group: str, key: str) -> dict[str, Any]:
    """Return the incidents and operator actions of a period as JSON-serializable data.

    If `group` is a kind of object such as `queues`, only actions on that kind are included. If
    `key` is given, only actions on that object are included. Incidents are not filtered.
    """
    incidents = list(
        Incident.objects.using(using)
        .filter(overlapping(from_ms, to_ms))
        .order_by("-started_at", "-id")[: MARKERS_MAX + 1]
    )
    kind = _AUDITED_OBJECTS.get(group, "")
    if group == Primitive.CELERY:  # The audit log names the tasks, not their queue.
        key = ""
    interventions = latest_interventions(
        using, limit=MARKERS_MAX + 1, period_ms=(from_ms, to_ms), kind=kind, key=key
    )
    return {
        "incidents": [IncidentRow.of(each).to_json() for each in incidents[:MARKERS_MAX]],
        "interventions": [each.to_summary_json() for each in interventions[:MARKERS_MAX]],
        "has_more_markers": max(len(incidents), len(interventions)) > MARKERS_MAX,
    }
