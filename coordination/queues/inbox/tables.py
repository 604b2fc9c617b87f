"""The inbox table, which exists in every database."""

from django.db import models


class InboxRecord(models.Model):
    """Proof that a message has taken effect. It commits together with the handler's writes."""

    # A hash of the queue's name and the message's identity.
    key = models.UUIDField(primary_key=True)
    published_us = models.BigIntegerField()
    # When the record stops counting, and may be pruned.
    forget_at = models.DateTimeField()
    # What a Celery task with `@once` has returned, encrypted under ENCRYPTION.
    result = models.BinaryField(null=True)

    class Meta:
        db_table = "concord_inbox"
        default_permissions = ()
        indexes = (models.Index(fields=("forget_at",), name="concord_inbox_forget"),)

    def __str__(self) -> str:
        return str(self.key)
