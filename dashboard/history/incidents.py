"""Queries for open and past incidents."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Self

from django.db.models import Q
from django.utils.translation import gettext_lazy, pgettext_lazy

from coordination.health.records import Incident
from coordination.health.types import HealthStatus, Problem
from coordination.translatable import Text

from ..database import query_timeout
from ..format.timestamps import epoch_ms, now_ms
from ..lists.conditions import time_at
from ..package import reverse_page


@dataclass(frozen=True, slots=True, kw_only=True)
class IncidentRow:
    """One incident as the pages display it."""

    id: int
    cause: str
    subject: str
    status: str
    started_ms: int
    last_seen_ms: int
    ended_ms: int | None
    problem: Problem | None
    """The incident's problem, or None if a newer Concord version stored an unknown cause."""

    @classmethod
    def of(cls, incident: Incident) -> Self:
        """Build the row from a stored incident."""
        try:
            problem = incident.problem
        except ValueError:
            problem = None
        return cls(
            id=incident.id,
            cause=incident.cause,
            subject=incident.subject,
            status=incident.status,
            started_ms=epoch_ms(incident.started_at) or 0,
            last_seen_ms=epoch_ms(incident.last_seen_at) or 0,
            ended_ms=epoch_ms(incident.ended_at),
            problem=problem,
        )

    @property
    def title(self) -> Text:
        """A headline that names the cause."""
        return self.problem.title if self.problem else f"{self.cause} {self.subject}".strip()

    @property
    def url(self) -> str:
        """The URL of the incident's page."""
        return reverse_page("incident", str(self.id))

    @property
    def duration_ms(self) -> int:
        """How long the incident lasted, or has lasted so far."""
        return max(0, (self.ended_ms or now_ms()) - self.started_ms)

    @property
    def is_down(self) -> bool:
        """Whether the incident reached the status `down` (work stopped), not just `degraded`."""
        return self.status == HealthStatus.DOWN

    @property
    def status_label(self) -> Text:
        """The label of the worst status that the incident has had."""
        return pgettext_lazy("health", "Down") if self.is_down else gettext_lazy("Degraded")

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON-serializable data.

        The URL is left out, because the WebSocket feed does not know the dashboard's URL prefix.
        """
        names = ("id", "title", "status", "started_ms", "ended_ms")
        return {name: getattr(self, name) for name in names}


def open_since(from_ms: int) -> Q:
    """Return a `Q` that matches the incidents that were open at or after `from_ms`."""
    return Q(ended_at__isnull=True) | Q(ended_at__gte=time_at(ms=from_ms))


def overlapping(from_ms: int, to_ms: int) -> Q:
    """Return a `Q` that matches the incidents open at any time from `from_ms` to `to_ms`."""
    return open_since(from_ms) & Q(started_at__lte=time_at(ms=to_ms))


def get_incident(incident_id: int) -> IncidentRow | None:
    """Return an incident, or None if it does not exist."""
    with query_timeout() as using:
        incident = Incident.objects.using(using).filter(id=incident_id).first()
    return None if incident is None else IncidentRow.of(incident)


def recent_incidents(*, limit: int, ended_only: bool = False) -> list[IncidentRow]:
    """Return the incidents that started last, newest first."""
    with query_timeout() as using:
        incidents = Incident.objects.using(using).order_by("-started_at", "-id")
        if ended_only:
            incidents = incidents.filter(ended_at__isnull=False)
        return [IncidentRow.of(each) for each in incidents[:limit]]
