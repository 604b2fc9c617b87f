"""The table of Celery beats. A column that ends in `_us` has the database's time."""

from django.db import models

from coordination.base.columns import ExactTextField


class CeleryBeat(models.Model):
    """The beats that run one schedule. See `BeatRecord`."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    # A `BeatSchedule`, as JSON.
    schedule = models.TextField()
    scheduler = ExactTextField(max_length=255)
    process = ExactTextField(max_length=255)
    predecessor = ExactTextField(max_length=32, db_default="")
    # The `SendFailure` of each entry that has one, as JSON.
    failures = models.TextField(null=True)
    started_us = models.BigIntegerField()
    advanced_us = models.BigIntegerField()
    reported_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_celery_beat"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.scheduler} {self.process}"
