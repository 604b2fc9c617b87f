"""The `Incident` model, which stores current and past health problems."""

from __future__ import annotations

from typing import TYPE_CHECKING

from django.db import models
from django.db.models import Q
from django.utils import timezone

if TYPE_CHECKING:
    from coordination.health.types import Problem


class Incident(models.Model):
    """The period during which one problem lasted. The observer and the sweeper write these rows."""

    id = models.BigAutoField(primary_key=True)
    cause = models.TextField()
    subject = models.TextField(default="")
    status = models.TextField()
    """The worst status that the problem has had."""
    params = models.JSONField(default=dict)
    started_at = models.DateTimeField()
    last_seen_at = models.DateTimeField(default=timezone.now)
    """When any process last saw the problem."""
    ended_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "concord_incident"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("cause", "subject"),
                condition=Q(ended_at__isnull=True),
                name="concord_incident_open",
            ),
        )
        indexes = (
            models.Index(fields=("-started_at",), name="concord_incident_started"),
            models.Index(fields=("ended_at",), name="concord_incident_ended"),
        )

    def __str__(self) -> str:
        return f"{self.cause} {self.subject}".strip()

    @property
    def problem(self) -> Problem:
        """The incident's problem, as it was last seen.

        Raises ValueError if a newer Concord version stored a cause that this version does not know.
        """
        from coordination.health.types import Cause, HealthStatus, Problem

        return Problem(
            cause=Cause(self.cause),
            subject=self.subject,
            status=HealthStatus(self.status),
            params=self.params,
            since_ms=round(self.started_at.timestamp() * 1000),
        )
