"""The incidents and operator actions (interventions) that are marked on a history chart."""

from __future__ import annotations

from typing import Any, Final

from coordination.health.records import Incident
from coordination.history.buckets import Primitive
from coordination.observing.records import Intervention

from ..format.labels import ACTIONS
from ..format.links import object_name
from ..format.timestamps import epoch_ms
from ..lists.conditions import time_at
from .incidents import IncidentRow, overlapping

MARKERS_MAX: Final = 50
"""The maximum number of incidents, and of operator actions, to mark on one chart.

If there are more, the newest are shown.
"""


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
    actions = Intervention.objects.using(using).filter(
        at__range=(time_at(ms=from_ms), time_at(ms=to_ms))
    )
    if group in list(Primitive):
        actions = actions.filter(object=group.removesuffix("s"))
    if key:
        actions = actions.filter(name=key)
    interventions = list(actions.order_by("-event_id")[: MARKERS_MAX + 1])
    return {
        "incidents": [IncidentRow.of(each).to_json() for each in incidents[:MARKERS_MAX]],
        "interventions": [intervention_json(each) for each in interventions[:MARKERS_MAX]],
        "has_more_markers": max(len(incidents), len(interventions)) > MARKERS_MAX,
    }


def intervention_json(row: Intervention) -> dict[str, Any]:
    """Return an intervention as JSON-serializable data."""
    return {
        "at_ms": epoch_ms(row.at),
        "actor": row.actor,
        "action": ACTIONS.get(row.action, row.action),
        "name": object_name(row.object, row.name),
        "object": row.object,
        "key": row.name,
    }
