"""The table of counts. No commit depends on it, and every user tolerates its absence."""

from django.db import models


class CommitCount(models.Model):
    """The commits with one name that ended alike in one interval; see `core.endings`."""

    width_s = models.IntegerField()
    bucket = models.DateTimeField()
    is_observed = models.BooleanField()
    """Whether the observer derived the row from events. Otherwise the callers reported it."""
    name = models.TextField()
    ending = models.TextField()
    error = models.TextField()
    count = models.BigIntegerField()
    deadlocks = models.BigIntegerField()
    total_ms = models.BigIntegerField()
    longest_ms = models.BigIntegerField()
    last_ms = models.BigIntegerField()
    last_gid = models.TextField()

    class Meta:
        db_table = "concord_commit_count"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("width_s", "bucket", "is_observed", "name", "ending", "error"),
                name="concord_commit_count_key",
            ),
        )

    def __str__(self) -> str:
        return f"{self.name} {self.ending}"
