"""Monitoring models for caches: one row per cache, and its statistics in ten-second buckets.

Only the staleness auditor writes them, from the reports that the cache's processes send. They are
only for monitoring: the behavior of a cache never depends on them.
"""

from __future__ import annotations

from django.db import models
from django.utils.translation import gettext_lazy as _


class CacheRecord(models.Model):
    """The monitoring state of one Concord alias in `CACHES`."""

    key = models.TextField(primary_key=True)
    """The alias in `CACHES`."""
    name = models.TextField()
    """The name that identifies the cache within its Redis database."""
    policy = models.TextField()
    """The kind of cache backend: `write-notify`, `write-back` or `write-migrate`."""
    address = models.TextField()
    """The address of the cache's Redis."""
    max_staleness_ms = models.IntegerField()
    seen_at = models.DateTimeField(null=True)
    """When the auditor last read the cache's Redis successfully."""
    heard_at = models.DateTimeField(null=True)
    """When the auditor last found a new report from a process."""
    # Totals over all processes since the record was created.
    hits = models.BigIntegerField(default=0)
    """Reads served from local copies."""
    fetched = models.BigIntegerField(default=0)
    """Reads that went to Redis."""
    absent = models.BigIntegerField(default=0)
    """Reads that went to Redis and found no value."""
    above = models.BigIntegerField(default=0)
    """Reads that exceeded their staleness bound."""
    compared = models.BigIntegerField(default=0)
    gaps = models.BigIntegerField(default=0)
    gap_at = models.DateTimeField(null=True)
    """When a missed change notification was last detected."""
    processes = models.JSONField(default=dict)
    """The latest staleness report of each process that uses the cache, by process name."""
    # The `Balance` of a write-back cache, as a dict.
    journal = models.JSONField(null=True)
    found = models.IntegerField(default=0)
    """The number of violations recorded so far."""
    disputed = models.TextField(default="")
    """The summary of an unacknowledged violation, or empty if there is none."""

    class Meta:
        db_table = "concord_cache_record"
        verbose_name = _("cache record")
        verbose_name_plural = _("cache records")

    def __str__(self) -> str:
        return self.key


class CacheBucket(models.Model):
    """The statistics of one cache for ten seconds. Durations are in microseconds."""

    key = models.TextField()
    start = models.DateTimeField()
    hits = models.BigIntegerField()
    fetched = models.BigIntegerField()
    absent = models.BigIntegerField()
    stale_us = models.BigIntegerField()
    """The highest measured staleness: how long after a change an outdated copy was still read."""
    error_us = models.BigIntegerField()
    bound_us = models.BigIntegerField()
    """The highest staleness bound of a read."""
    lag_us = models.BigIntegerField()
    """The longest delay of a change notification."""

    class Meta:
        db_table = "concord_cache_bucket"
        constraints = (
            models.UniqueConstraint(fields=("key", "start"), name="concord_cachebucket_once"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.start}"
