"""The tables of lost data. Neither is rebuilt from events."""

from __future__ import annotations

from django.db import models
from django.db.models import Func, Q


class LossReport(models.Model):
    """One finding that a store has lost data. See `Loss` for the fields.

    A store's unacknowledged reports together are one health problem. A finding never changes, so
    an acknowledgement covers exactly what the operator saw.
    """

    id = models.BigAutoField(primary_key=True)
    store = models.TextField()
    kind = models.TextField()
    key = models.TextField()
    since = models.DateTimeField(null=True)
    until = models.DateTimeField()
    lost = models.JSONField(default=dict)
    unproven = models.JSONField(default=list)
    names = models.JSONField(default=list)
    found_at = models.DateTimeField(
        db_default=Func(function="clock_timestamp", output_field=models.DateTimeField())
    )
    acknowledged_at = models.DateTimeField(null=True)
    acknowledged_by = models.TextField(db_default="")
    acknowledged_reason = models.TextField(db_default="")

    class Meta:
        db_table = "concord_loss"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(fields=("store", "kind", "key"), name="concord_loss_once"),
        )
        indexes = (
            models.Index(
                fields=("store", "id"),
                condition=Q(acknowledged_at__isnull=True),
                name="concord_loss_open",
            ),
        )

    def __str__(self) -> str:
        return f"{self.store} {self.kind}"


class StoreMark(models.Model):
    """A rising number that the observer writes to a database, to notice if it goes back in time."""

    name = models.TextField(primary_key=True)
    mark = models.BigIntegerField()

    class Meta:
        db_table = "concord_store_mark"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} at {self.mark}"
