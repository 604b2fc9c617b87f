"""The table of aggregated metrics behind the history charts.

Only `HistorySampler` writes this table. Rebuilding the observer's records leaves it unchanged.
"""

from __future__ import annotations

from django.db import models


class HistoryBucket(models.Model):
    """The measurements of one period, for one queue, one cache, or all objects of one kind.

    `primitive` is the kind of object, such as `locks`. A period without a row was not observed. A
    measurement is null if it is unknown or does not apply to that kind of object.
    """

    id = models.BigAutoField(primary_key=True)
    primitive = models.TextField()
    key = models.TextField()
    """The key of a queue or cache. Empty if the row holds the totals for its kind of object."""
    length_s = models.IntegerField()
    start = models.DateTimeField()
    activity = models.BigIntegerField(null=True)
    """How busy the queue (in messages) or the cache (in reads) was.

    Only the rows of the most active queues and caches are kept.
    """

    committed = models.BigIntegerField(null=True)
    aborted = models.BigIntegerField(null=True)
    decide_ms = models.BigIntegerField(null=True)
    """The time from a transaction's start to its decision, summed over the decided transactions."""
    decide_ms_max = models.BigIntegerField(null=True)
    in_doubt = models.BigIntegerField(null=True)
    """The highest sampled number of transactions in doubt."""

    grants = models.BigIntegerField(null=True)
    waits = models.BigIntegerField(null=True)
    deadlocks = models.BigIntegerField(null=True)
    stale_writes = models.BigIntegerField(null=True)

    changes = models.BigIntegerField(null=True)
    """The number of changes to counters."""

    published = models.BigIntegerField(null=True)
    acked = models.BigIntegerField(null=True)
    sampled_s = models.BigIntegerField(null=True)
    """The number of seconds in this row's period during which the queue's traffic was measured.

    The charts divide `published` and `acked` by this number to get rates.
    """
    backlog = models.BigIntegerField(null=True)
    """The highest sampled number of ready messages."""
    dead = models.BigIntegerField(null=True)
    """The highest sampled number of dead letters."""

    hits = models.BigIntegerField(null=True)
    fetched = models.BigIntegerField(null=True)
    """Cache reads that went to Redis."""
    stale_us = models.BigIntegerField(null=True)
    """The highest staleness of a cache read in this row's period, in microseconds."""

    runs = models.BigIntegerField(null=True)
    """The runs of Celery tasks that have ended."""
    failures = models.BigIntegerField(null=True)
    started = models.BigIntegerField(null=True)
    """The runs whose waits `wait_ms` adds up. A task can fail without a start."""
    wait_ms = models.BigIntegerField(null=True)
    wait_ms_max = models.BigIntegerField(null=True)
    oldest_ms = models.BigIntegerField(null=True)
    """The highest sampled wait of a Celery task that had not started."""

    class Meta:
        db_table = "concord_history"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("primitive", "key", "length_s", "start"), name="concord_history_once"
            ),
        )
        indexes = (models.Index(fields=("length_s", "start"), name="concord_history_start"),)

    def __str__(self) -> str:
        return f"{self.key or self.primitive} {self.start:%Y-%m-%d %H:%M:%S} +{self.length_s} s"
