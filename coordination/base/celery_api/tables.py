"""The tables of the Celery API. A column that ends in `_ms` has a worker's time."""

from django.db import models

from coordination.base.columns import ExactTextField


class HandledCall(models.Model):
    """A signed message whose copies are ignored, in a project without a Redis store."""

    id = ExactTextField(primary_key=True, max_length=32)
    expires_ms = models.BigIntegerField()

    class Meta:
        db_table = "concord_handled_call"
        default_permissions = ()
        indexes = (models.Index(fields=("expires_ms",), name="concord_handled_call_expiry"),)

    def __str__(self) -> str:
        return str(self.id)


class RejectedCall(models.Model):
    """The last rejected message of one task on one node, so that a flood adds no rows."""

    id = ExactTextField(primary_key=True, max_length=160)
    node = ExactTextField(max_length=64)
    task = ExactTextField(max_length=64)
    # The node that the message named as its sender.
    sender = ExactTextField(max_length=64)
    reason = models.TextField()
    rejected_ms = models.BigIntegerField()

    class Meta:
        db_table = "concord_rejected_call"
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.id)
