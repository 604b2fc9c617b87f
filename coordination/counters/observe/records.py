"""The tables that the dashboard reads for counters (read models).

A counter has one row, plus one for each additional shard. Only the observer process writes the
rows, from events, so they can be deleted and rebuilt. Counter operations never depend on them.
"""

from __future__ import annotations

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext_lazy as _


class CounterRecord(models.Model):
    """The dashboard's row for a counter or one of its shards, computed from the counter's events.

    Times are by the store's clock.
    """

    key = models.TextField(primary_key=True)
    """The store alias, the counter's name and, unless it is 0, the shard number, separated by
    spaces.

    The events of this counter or shard have the same text in their `name` column.
    """
    counter = models.TextField()
    """The key of the whole counter: `key` without the shard number, so the same for all shards."""
    store = models.TextField()
    name = models.TextField()
    shard = models.IntegerField()
    feed_seq = models.BigIntegerField()
    version = models.BigIntegerField()
    """The version of this shard's last event."""
    edition = models.BigIntegerField()
    """A number that grows with every event of the counter, which the dashboard uses as its version.

    In the row of shard 0, it is the sum of all shards' versions.
    """
    writes = models.BigIntegerField()
    """The number of writes to this shard according to the store."""
    # In the row of shard 0, the fields from `value` to `rates` cover all shards. The JSON column
    # `cell` has each shard's own figures.
    value = models.BigIntegerField()
    changes = models.BigIntegerField()
    """The number of changes to the counter that the observed events describe."""
    changed_at = models.DateTimeField()
    # The fields of `LastCounterChange`, or null if only a snapshot is known.
    last = models.JSONField(null=True)
    # Pairs of a five-second bucket's start, in Unix seconds, and its number of changes.
    rates = models.JSONField()
    rows = models.IntegerField()
    """The number of the counter's shards that have a `CounterRecord` row.

    Read it from the row of shard 0, which holds the totals of the whole counter.
    """
    # The last caller's initial value and shards, and the saved bounds after its change.
    initial = models.BigIntegerField()
    minimum = models.BigIntegerField(null=True)
    maximum = models.BigIntegerField(null=True)
    shards = models.IntegerField()
    disputed = models.TextField()
    """The description of a violation that the auditor found and no operator has acknowledged yet.

    Empty if there is none.
    """
    gap = models.BooleanField()
    """Whether events were lost or unreadable since the counter's state was last confirmed.

    The next consecutive change, or a fresh read of the counter from its store, clears the flag.
    """
    era = models.IntegerField()
    """The generation of the store's event stream at the time of this row's last event.

    The generation is a number that increases each time the store loses events.
    """
    cell = models.JSONField()

    class Meta:
        db_table = "concord_counter_record"
        default_permissions = ()
        verbose_name = _("counter")
        verbose_name_plural = _("counters")
        indexes = (
            models.Index(fields=("counter",), name="concord_counterrec_counter"),
            models.Index(
                fields=("-changed_at", "key"),
                condition=Q(shard=0),
                name="concord_counterrec_changed",
            ),
            models.Index(fields=("name",), name="concord_counterrec_name"),
            models.Index(
                fields=("key",), condition=~Q(disputed=""), name="concord_counterrec_dispute"
            ),
        )

    def __str__(self) -> str:
        return self.key


class CounterWatch(models.Model):
    """The auditor's saved progress and state for one shard of a counter.

    It is independent of the `CounterRecord` read models. Rebuilding those leaves this table intact,
    so that no event is checked twice.
    """

    key = models.TextField(primary_key=True)
    version = models.BigIntegerField()
    """The version of the last event that was checked."""
    state = models.JSONField()

    class Meta:
        db_table = "concord_counter_watch"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.key} v{self.version}"
