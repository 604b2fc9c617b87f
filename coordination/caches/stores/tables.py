"""The tables that caches keep in the project's databases.

They hold unfinished `delete_on_commit` calls, the progress of write-back flushes (watermarks) and
rejected write-back changes (dead letters). Each row is written in the same transaction as the
changes that it describes.
"""

import json
from typing import Any

from django.db import models
from django.db.models.functions import Now

from coordination.base.columns import ExactTextField, UniqueTextConstraint
from coordination.security.encryption import decrypt_json


class CacheRemoval(models.Model):
    """The cache keys that one `delete_on_commit` call still has to delete.

    The row is written in the caller's transaction, and removed once the keys are deleted. If the
    process dies after the commit, the sweeper finds the row and deletes the keys.
    """

    id = models.BigAutoField(primary_key=True)
    # The alias in CACHES.
    cache = models.TextField()
    # The keys' names in Redis.
    names = models.JSONField()
    # Identifies this transaction's markers in Redis, which block `get_or_set` from storing the
    # keys.
    token = models.TextField()
    created_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "concord_cache_removal"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{len(self.names)} of {self.cache}"


class CacheWatermark(models.Model):
    """Records how far one shard of a write-back cache's journal has been flushed to this database.

    The row is updated in the flush's transaction, so that no journal entry is applied twice after a
    crash.
    """

    # The journal's id. A journal that is recreated gets a new one.
    journal = ExactTextField(max_length=255)
    shard = models.SmallIntegerField()
    # The fencing token of the last flusher. A flusher with a lower token has lost the shard.
    token = models.BigIntegerField(default=0)
    number = models.BigIntegerField(default=0)
    # The entry's time on the Redis clock, in microseconds. A Redis that lost its last second of
    # writes reuses sequence numbers, but with later times.
    at_us = models.BigIntegerField(default=0)
    # The number of entries ever journaled in the shard, including this one.
    written = models.BigIntegerField(default=0)
    # How many of those never reached a flusher.
    lost = models.BigIntegerField(default=0)

    class Meta:
        db_table = "concord_cache_watermark"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("journal", "shard"), name="concord_cache_watermark_shard"
            ),
        )

    def __str__(self) -> str:
        return f"{self.journal} {self.shard}: {self.number}"


class CacheDeadLetter(models.Model):
    """A write-back change that the cache's SOURCE rejected. A later change of the key
    replaces it.
    """

    journal = ExactTextField(max_length=255)
    shard = models.SmallIntegerField()
    key = ExactTextField()
    number = models.BigIntegerField()
    # The serialized value, or null for a deletion.
    payload = models.BinaryField(null=True)
    # Whether a retry must not create the row.
    is_update = models.BooleanField(db_default=False)
    # The names of the changed fields, separated by spaces, or null for the whole value.
    changed_fields = models.TextField(null=True)
    # The error's text. It is encrypted like the payload, because errors often quote the value.
    reason = models.TextField()
    # The flusher retries the change a limited number of times.
    attempts = models.SmallIntegerField(default=1)
    refused_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "concord_cache_dead_letter"
        default_permissions = ()
        constraints = (
            UniqueTextConstraint(fields=("journal", "key"), name="concord_cache_dead_letter_key"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.number}: {self.reason}"

    @property
    def is_encrypted(self) -> bool:
        """Whether `reason` is encrypted, and so is a JSON object.

        An unencrypted reason cannot be mistaken for one: it starts with an exception's name.
        """
        return self.reason.startswith("{")

    def read_reason(self) -> str:
        """Return `reason` in clear text. Raises DecryptionFailed."""
        if not self.is_encrypted:
            return self.reason
        from coordination.caches.core.types import cache_context

        return str(decrypt_json(json.loads(self.reason), cache_context(self.key.encode())))

    @staticmethod
    def reason_column(reason: Any) -> str:
        """Convert an error text, as `encrypt_json` returned it, to text for the `reason` column."""
        return reason if isinstance(reason, str) else json.dumps(reason)
