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

    In PostgreSQL, `concord_event` is a view of two tables: one with a row per event, and one with
    batches of events. A query for the events of one type decodes every batch of that type,
    so Concord itself reads them through `base.observer.storage`.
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
        default_permissions = ()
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
        """Run Django's model checks, except the one that requires `django.contrib.postgres`.

        This model's BRIN index works without that app.
        """
        return [each for each in super().check(**kwargs) if each.id != "postgres.E005"]


class _NoRows(models.Manager[Any]):
    """Hides a table from `dumpdata`, which already gets its contents through other models."""

    def get_queryset(self) -> models.QuerySet[Any]:
        return super().get_queryset().none()


class EventRowTable(models.Model):
    """The table of single events under the `Event` view. A migration defines its columns.

    This model exists so that Django's `flush` command empties the table.
    """

    id = models.BigIntegerField(primary_key=True)

    objects = _NoRows()

    class Meta:
        db_table = "concord_event_row"
        base_manager_name = "objects"
        default_permissions = ()

    def __str__(self) -> str:
        return f"event {self.id}"


class EventBatchTable(models.Model):
    """The table of event batches under the `Event` view. A migration defines its columns.

    This model exists so that Django's `flush` command empties the table.
    """

    last_seq = models.BigIntegerField(primary_key=True)

    objects = _NoRows()

    class Meta:
        db_table = "concord_event_batch"
        base_manager_name = "objects"
        default_permissions = ()

    def __str__(self) -> str:
        return f"events up to {self.last_seq}"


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
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} at {self.seq}"


class RecordBatchTable(models.Model):
    """A batch of routine records from the table `source`. See `storage.record_format`.

    In PostgreSQL, a migration adds the arrays of records, and the range of their `ids`.
    """

    id = models.BigAutoField(primary_key=True)
    # The range of the column by which the records are listed.
    lowest = models.BigIntegerField()
    highest = models.BigIntegerField()
    oldest_at = models.DateTimeField()
    size = models.IntegerField()
    source = models.TextField()

    objects = _NoRows()

    class Meta:
        db_table = "concord_packed_record"
        base_manager_name = "objects"
        default_permissions = ()
        indexes = (
            models.Index(fields=("source", "highest", "lowest"), name="concord_packed_range"),
            models.Index(fields=("source", "oldest_at"), name="concord_packed_oldest"),
        )

    def __str__(self) -> str:
        return f"{self.size} records of {self.source}"


class BatchNameTable(models.Model):
    """Says that a batch got `size` records or events with a name. See `storage.name_index`."""

    pk = models.CompositePrimaryKey("hash", "batch")
    hash = models.BigIntegerField()
    batch = models.BigIntegerField()
    size = models.IntegerField()

    objects = _NoRows()

    class Meta:
        db_table = "concord_name_record"
        base_manager_name = "objects"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.hash} in batch {self.batch}"
