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
    """When the auditor last found a new staleness report from a process that uses the cache."""
    # Totals over all processes since the record was created.
    hits = models.BigIntegerField(default=0)
    """Reads served from local copies."""
    fetched = models.BigIntegerField(default=0)
    """Reads that went to Redis."""
    absent = models.BigIntegerField(default=0)
    """Reads that went to Redis and found no value."""
    above = models.BigIntegerField(default=0)
    """The number of reads that returned a value more out of date than the cache allows."""
    compared = models.BigIntegerField(default=0)
    gaps = models.BigIntegerField(default=0)
    gap_at = models.DateTimeField(null=True)
    """When a missed change notification was last detected."""
    processes = models.JSONField(default=dict)
    """The latest staleness report of each process that uses the cache, by process name."""
    # The `Balance` of a write-back cache, as a dict.
    journal = models.JSONField(null=True)
    found = models.IntegerField(default=0)
    """How many violations of the cache's guarantees, such as overly stale reads, were recorded."""
    disputed = models.TextField(default="")
    """A summary of a violated cache guarantee, such as an overly stale read.

    Empty if there is no violation, or once an operator has acknowledged it.
    """

    class Meta:
        db_table = "concord_cache_record"
        default_permissions = ()
        verbose_name = _("cache")
        verbose_name_plural = _("caches")

    def __str__(self) -> str:
        return self.key


class CacheBucket(models.Model):
    """The statistics of one cache over a ten-second interval. Durations are in microseconds."""

    key = models.TextField()
    start = models.DateTimeField()
    hits = models.BigIntegerField()
    fetched = models.BigIntegerField()
    absent = models.BigIntegerField()
    stale_us = models.BigIntegerField()
    """The highest measured staleness: how long after a change an outdated copy was still read."""
    error_us = models.BigIntegerField()
    bound_us = models.BigIntegerField()
    """The highest staleness bound of any read: how far out of date the read could have been."""
    lag_us = models.BigIntegerField()
    """The longest delay of a change notification."""

    class Meta:
        db_table = "concord_cache_bucket"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(fields=("key", "start"), name="concord_cachebucket_once"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.start}"
