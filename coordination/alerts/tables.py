"""The Django model that tracks the sending of each incident alert by webhook or e-mail."""

from __future__ import annotations

from django.db import models
from django.db.models import Q

from coordination.health.records import Incident


class AlertDelivery(models.Model):
    """One alert to send by webhook or e-mail, which reports that an incident opened or closed."""

    id = models.UUIDField(primary_key=True)
    """The delivery id. Every attempt sends the same id, so receivers can drop duplicates."""
    # No constraint, because a process that prunes incidents need not know this table.
    incident = models.ForeignKey(
        Incident,
        on_delete=models.CASCADE,
        related_name="deliveries",
        db_constraint=False,
        db_index=False,
    )
    channel = models.TextField()
    """How the alert is sent: `webhook` or `email`."""
    event = models.TextField()
    """What happened to the incident: `opened` or `closed`."""
    state = models.TextField()
    """The status of sending the alert: `pending`, `sent` or `failed`."""
    attempts = models.IntegerField(db_default=0)
    """The number of attempts to send the alert that have started."""
    due_at = models.DateTimeField()
    """When the next attempt may start. During an attempt, this is the end of the sender's lease."""
    ended_at = models.DateTimeField(null=True)
    error = models.TextField(db_default="")
    """Why the last attempt failed."""

    class Meta:
        db_table = "concord_alert_delivery"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("incident", "channel", "event"), name="concord_alert_once"
            ),
        )
        indexes = (
            models.Index(
                fields=("channel", "due_at"), condition=Q(state="pending"), name="concord_alert_due"
            ),
        )

    def __str__(self) -> str:
        return f"incident {self.incident_id} {self.event} by {self.channel}"
