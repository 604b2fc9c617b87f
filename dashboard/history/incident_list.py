"""The list of open and past incidents: its filter, order and export."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from django.db.models import BigIntegerField, DurationField, ExpressionWrapper, F, Q, QuerySet
from django.db.models.functions import Cast, Coalesce, Extract
from django.utils.translation import gettext_lazy as _

from coordination.health.records import Incident
from coordination.health.types import Cause, HealthStatus

from ..format.labels import HEALTH_STATES
from ..lists.conditions import any_of, filter_to_q, time_at
from ..lists.export import time_value
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource
from ..lists.sorting import SortColumn
from ..lists.tables import RecordTable
from ..lists.views import ListPage
from ..lists.windows import ListWindow
from .incidents import IncidentRow, open_since

_NEVER: Final = datetime(9000, 1, 1, tzinfo=UTC)
"""The end time by which open incidents are sorted, so that they count as ending last."""


def _records(using: str, row_filter: RowFilter, _now_ms: int) -> QuerySet[Incident]:
    """Return the matching incidents. A time range selects those that were open during it."""
    incidents = Incident.objects.using(using)
    for term in row_filter.conditions:
        if term.time and term.above:
            was_open = open_since(term.bound_ms())
            incidents = incidents.filter(~was_open if term.negated else was_open)
        else:
            incidents = incidents.filter(filter_to_q(RowFilter(terms=(term,)), _condition))
    return incidents.all()


def _condition(term: FilterTerm) -> Q:
    if term.key == "state":
        return any_of(Q(ended_at__isnull=state == "open") for state in term.values)
    if term.key == "text":
        text = term.values[0]
        in_cause = Q(cause__icontains=text.replace(" ", "_"))
        return in_cause | Q(subject__icontains=text) | Q(params__icontains=text)
    return Q(**{"status__in" if term.key == "severity" else "cause__in": term.values})


def _duration_s(now_ms: int) -> Any:
    duration = Coalesce("ended_at", time_at(ms=now_ms)) - F("started_at")
    return Cast(Extract(ExpressionWrapper(duration, DurationField()), "epoch"), BigIntegerField())


INCIDENT_LIST: Final[ListPage[IncidentRow, Any]] = ListPage(
    name="incidents",
    title=_("Incidents"),
    order=_("open ones first, then the most recent"),
    fast_keys=_("time or cause"),
    grammar=FilterGrammar(
        keys=("state", "severity", "cause", "window"),
        choices={
            "state": ("open", "ended"),
            "severity": (HealthStatus.DEGRADED.value, HealthStatus.DOWN.value),
            "cause": tuple(each.value for each in Cause),
        },
        labels={
            "state": {"open": _("Still open"), "ended": _("Ended")},
            "severity": {status: HEALTH_STATES[status][0] for status in ("degraded", "down")},
        },
        time=TimeSource(column="started_at"),
    ),
    table=RecordTable(
        records=_records,
        window=ListWindow(
            records=_records, column="started_at", also=lambda _using, _filter: Q(ended_at=None)
        ),
        to_row=lambda columns: IncidentRow.of(Incident(**columns)),
        sorts=(
            SortColumn(key="severity", label=_("Severity"), by="status", descending=True),
            SortColumn(key="cause", label=_("Cause"), by="cause", css="cut"),
            SortColumn(key="started", label=_("Started"), by="started_at", descending=True),
            SortColumn(
                key="ended", label=_("Ended"), by=Coalesce("ended_at", _NEVER), descending=True
            ),
            SortColumn(
                key="duration", label=_("Duration"), by=_duration_s, descending=True, css="r"
            ),
        ),
        exports={
            "id": "id",
            "cause": "cause",
            "subject": "subject",
            "severity": "status",
            "title": lambda row, _now_ms: str(row.title),
            "started_at": time_value("started_ms"),
            "ended_at": time_value("ended_ms"),
            "duration_ms": "duration_ms",
        },
    ),
    default_sort="-ended",
)
