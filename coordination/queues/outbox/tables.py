"""The outbox table: one row per message, kept until the queue's store has confirmed it.

The rows of one publish call (a publication) are relayed together. Locking the first row locks the
whole publication, and publications are ordered by their first rows.
"""

from __future__ import annotations

from typing import Any

from django.core import checks
from django.db import models
from django.db.models.functions import Now

from coordination.base.columns import ExactTextField


class OutboxMessage(models.Model):
    """A message that was published in a transaction and that the store has not confirmed yet."""

    # Ascending in publishing order within a transaction.
    id = models.BigAutoField(primary_key=True)
    # The op id of the publish call, which makes relaying it idempotent.
    op = ExactTextField(max_length=255)
    # The message's index in the publication, and the publication's size.
    number = models.IntegerField(default=0)
    size = models.IntegerField(default=1)
    # The id of the publication's first row; null on the first row itself.
    first = models.BigIntegerField(null=True)
    # The digest of the publication, if the caller passed an op id.
    content = models.TextField(default="")
    message = models.TextField()
    store = models.TextField()
    queue = ExactTextField(max_length=255)
    group = ExactTextField(max_length=255, default="")
    # The `Declaration` fields that the publisher passed to `queue()`.
    given = models.JSONField()
    # The fields of `OutgoingMessage`.
    outgoing = models.JSONField()
    attempts = models.IntegerField(default=0)
    error = models.TextField(default="")
    created_at = models.DateTimeField(db_default=Now())
    due_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "concord_outbox"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(fields=("op", "number"), name="concord_outbox_once"),
        )
        indexes = (
            models.Index(
                fields=("due_at", "id"),
                condition=models.Q(first=None),
                name="concord_outbox_due",
            ),
            models.Index(
                fields=("queue", "group", "due_at"),
                condition=~models.Q(group=""),
                name="concord_outbox_group",
            ),
        )

    def __str__(self) -> str:
        return f"{self.message} for {self.queue}"

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's checks, except the warning that MySQL ignores the indexes' conditions."""
        return [each for each in super().check(**kwargs) if each.id != "models.W037"]
