"""The table of task results, in the database whose commits enqueue the tasks."""

from __future__ import annotations

from django.db import models

from coordination.columns import ExactTextField


class TaskRow(models.Model):
    """The result of one task, from when it is enqueued until some time after it finishes.

    `TaskResult` is built from this row. A task whose row has been pruned still runs.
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
