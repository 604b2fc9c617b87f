"""Truth of what became of Django's tasks, in the database with whose commits they are enqueued."""

from __future__ import annotations

from django.db import models

from coordination.columns import ExactTextField


class TaskRow(models.Model):
    """A task that was enqueued, from then on until some time after its end.

    It is what `TaskResult` tells. A task whose row was forgotten is performed all the same.
    """

    # Of its message.
    id = ExactTextField(primary_key=True, max_length=255)
    # The body of its message.
    call = models.JSONField()
    # As `TaskResultStatus`. One that is RUNNING and was not heard of in time is not.
    status = models.TextField()
    enqueued_at = models.DateTimeField()
    started_at = models.DateTimeField(null=True)
    last_attempted_at = models.DateTimeField(null=True)
    finished_at = models.DateTimeField(null=True)
    # Host and process of each attempt.
    workers = models.JSONField()
    # Of attempts that failed, the last ones: `exception_class_path`, `traceback`.
    errors = models.JSONField()
    value = models.JSONField(null=True)
    # Of the last attempt: one before it, which was too late, has no more to say.
    receipt = models.TextField()
    # Whether that was the last one it had.
    is_last = models.BooleanField()
    # Until then its worker is believed to be at it.
    heard_until = models.DateTimeField(null=True)
    forget_at = models.DateTimeField()

    class Meta:
        db_table = "concord_task"
        indexes = (models.Index(fields=("forget_at",), name="concord_task_forget"),)

    def __str__(self) -> str:
        return f"{self.id} {self.status}"
