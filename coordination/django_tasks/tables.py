"""The model that stores the status and result of each task of Django's tasks framework.

Its table is in the database whose commits enqueue the tasks.
"""

from __future__ import annotations

from django.db import models

from coordination.columns import ExactTextField


class TaskRow(models.Model):
    """The status and result of one task, from which Django's `TaskResult` is built.

    The row exists from when the task is enqueued until it is pruned. A queued task runs even if its
    row was pruned, because its message holds the whole call.
    """

    # The id of the task's message.
    id = ExactTextField(primary_key=True, max_length=255)
    # The body of the task's message.
    call = models.JSONField()
    # A `TaskResultStatus`. RUNNING is valid only until `heard_until`.
    status = models.TextField()
    enqueued_at = models.DateTimeField()
    started_at = models.DateTimeField(null=True)
    last_attempted_at = models.DateTimeField(null=True)
    finished_at = models.DateTimeField(null=True)
    # The host and process of each attempt.
    workers = models.JSONField()
    # The most recent failures, each with `exception_class_path` and `traceback`.
    errors = models.JSONField()
    value = models.JSONField(null=True)
    # The receipt of the latest attempt. An earlier attempt can no longer record a failure.
    receipt = models.TextField()
    # Whether the latest attempt is the last one that the queue allows.
    is_last = models.BooleanField()
    # When the worker's heartbeat expires.
    heard_until = models.DateTimeField(null=True)
    # When the row may be pruned.
    forget_at = models.DateTimeField()

    class Meta:
        db_table = "concord_task"
        indexes = (models.Index(fields=("forget_at",), name="concord_task_forget"),)

    def __str__(self) -> str:
        return f"{self.id} {self.status}"
