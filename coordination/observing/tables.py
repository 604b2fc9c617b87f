"""The event log, and the cursors that record how far each process has read it.

The SQL functions that change an object insert its events in the same transaction. Nothing writes
events through these models. Only the observer assigns an event's sequence number (`seq`) and
advances the cursor that stores the last number assigned.
"""

from __future__ import annotations

from typing import Any

from django.contrib.postgres.indexes import BrinIndex
from django.core import checks
from django.db import models
from django.db.models import Func, Q


class Event(models.Model):
    """One recorded change of one object, such as a lock.

    Only its sequence number (`seq`) is ever updated, which the observer assigns.
    """

    id = models.BigAutoField(primary_key=True)
    # Ids are assigned before commit, so the feed is ordered by `seq` and not by id.
    seq = models.BigIntegerField(null=True, editable=False)
    kind = models.TextField()
    object = models.TextField()
    name = models.TextField()
    # A contended lock gets thousands of versions a second.
    version = models.BigIntegerField()
    at = models.DateTimeField(
        db_default=Func(function="clock_timestamp", output_field=models.DateTimeField())
    )
    node = models.TextField(db_default="")
    actor = models.TextField(db_default="")
    data = models.JSONField(default=dict)

    class Meta:
        db_table = "concord_event"
        constraints = (
            models.UniqueConstraint(
                fields=("object", "name", "version"), name="concord_event_version"
            ),
            models.UniqueConstraint(
                fields=("seq",), condition=Q(seq__isnull=False), name="concord_event_seq"
            ),
        )
        indexes = (
            models.Index(
                fields=("id",), condition=Q(seq__isnull=True), name="concord_event_unsequenced"
            ),
            # For projects that prune old events by age.
            BrinIndex(fields=("at",), name="concord_event_at"),
        )

    def __str__(self) -> str:
        return f"{self.kind} {self.name} v{self.version}"

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's checks, except that the BRIN index does not need
        `django.contrib.postgres`.
        """
        return [each for each in super().check(**kwargs) if each.id != "postgres.E005"]


class Cursor(models.Model):
    """How far an observer, importer or auditor has processed events.

    `seq` is advanced by compare-and-set, so that only one process commits each batch.
    """

    name = models.TextField(primary_key=True)
    seq = models.BigIntegerField(default=0)
    # Changes when the feed is lost. A reader that sees a new epoch takes a new snapshot.
    epoch = models.TextField()
    updated_at = models.DateTimeField(
        db_default=Func(function="clock_timestamp", output_field=models.DateTimeField())
    )

    class Meta:
        db_table = "concord_cursor"

    def __str__(self) -> str:
        return f"{self.name} at {self.seq}"
