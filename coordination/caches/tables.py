"""Truth of caches in databases: what goes with a commit, and how far journals have come.

A row is written in the transaction that it is about.
"""

from django.db import models
from django.db.models.functions import Now

from coordination.columns import ExactTextField, UniqueTextConstraint


class CacheRemoval(models.Model):
    """Values that were computed from what its transaction has changed."""

    id = models.BigAutoField(primary_key=True)
    # Alias in CACHES.
    cache = models.TextField()
    # As the cache's store has them.
    names = models.JSONField()
    # Of the transaction, for the marks that it has set on them.
    token = models.TextField()
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "concord_cache_removal"

    def __str__(self) -> str:
        return f"{len(self.names)} of {self.cache}"


class CacheWatermark(models.Model):
    """The last entry of one shard's journal that this database has."""

    # The journal's name, which one that begins anew does not have.
    journal = ExactTextField(max_length=255)
    shard = models.SmallIntegerField()
    # Of the flusher that wrote last: one with a smaller token has lost the shard.
    token = models.BigIntegerField(default=0)
    number = models.BigIntegerField(default=0)
    # When the entry was written, by Redis's clock in microseconds: a Redis that lost its last
    # second gives numbers again, but not at the same time.
    at_us = models.BigIntegerField(default=0)
    # How many entries there were, this one included.
    written = models.BigIntegerField(default=0)
    # How many of these never came here.
    lost = models.BigIntegerField(default=0)

    class Meta:
        db_table = "concord_cache_watermark"
        constraints = (
            models.UniqueConstraint(
                fields=("journal", "shard"), name="concord_cache_watermark_shard"
            ),
        )

    def __str__(self) -> str:
        return f"{self.journal} {self.shard}: {self.number}"


class CacheDeadLetter(models.Model):
    """The last change of a key, which the source refused; a later one that it takes ends this."""

    journal = ExactTextField(max_length=255)
    shard = models.SmallIntegerField()
    key = ExactTextField()
    number = models.BigIntegerField()
    # As it was in the cache; null is a removal.
    payload = models.BinaryField(null=True)
    reason = models.TextField()
    # The flusher offers it again, a few times.
    attempts = models.SmallIntegerField(default=1)
    refused_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "concord_cache_dead_letter"
        constraints = (
            UniqueTextConstraint(fields=("journal", "key"), name="concord_cache_dead_letter_key"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.number}: {self.reason}"
