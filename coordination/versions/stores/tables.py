"""The table in which a database store keeps named, versioned values for optimistic locking.

Only the store's own SQL writes to it.
"""

from django.db import models


class OptimisticValue(models.Model):
    """A named value and its version, which is the number of writes so far."""

    name = models.CharField(primary_key=True, max_length=200)
    version = models.BigIntegerField()
    value = models.JSONField(null=True)
    changed_at = models.DateTimeField()

    class Meta:
        db_table = "concord_optimistic"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} v{self.version}"
