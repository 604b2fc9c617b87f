"""The model that stores the status and result of each task of Django's tasks framework.

Its table is in the database whose commits enqueue the tasks.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from django.core import checks
from django.db import connections, models
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Now
from django.utils.translation import gettext_lazy as _

from coordination.base.columns import ExactTextField
from coordination.django_tasks.core.free_runs import FREE_RUNS, FreeRun, count
from coordination.queues.core.resent_ids import resent
from coordination.runtime.datetimes import for_database

SKIPPED: Final = "skipped"
"""The key in a row's `call` behind `was_skipped`."""
REPLACED: Final = "replaced"
"""The key in a row's `call` that tells a run that its schedule has cancelled from other tasks."""
RUN_NOW: Final = "run_now"
"""The key in a row's `call` behind `must_become_due`. It holds the row's `current_wait`."""
IS_OPEN: Final = models.Q(finished_at=None) | models.Q(has_obsolete_message=True)
"""The rows that the sweeper compares with the queues."""


def shared_now(using: str) -> Any:
    """Return the current time for heartbeats, which one host writes and others judge.

    Only on PostgreSQL does the database's own time not depend on a time zone setting.
    """
    if connections[using].vendor == "postgresql":
        return Now()
    return for_database(datetime.now(UTC), using=using)


def call_text(key: str) -> Cast:
    """Return the expression for one item of a task's call, as text."""
    return Cast(KT(f"call__{key}"), models.TextField())


class TaskRow(models.Model):
    """The status and result of one task, from which Django's `TaskResult` is built.

    The row exists from when the task is enqueued until it is pruned. A queued task runs even if its
    row was pruned, because its message holds the whole call.
    """

    # The id of the task's first message.
    id = ExactTextField(primary_key=True, max_length=255)
    # The body of the task's message, and the task's `free_runs`.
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
    # Whether the latest attempt is the last one that the task's policy allows.
    is_last = models.BooleanField()
    # Whether the first attempt was marked as running in advance, and may not have started.
    is_prefetched = models.BooleanField(null=True)
    # When the worker's heartbeat expires.
    heard_until = models.DateTimeField(null=True)
    # When the retry after a failed attempt is due. It is outdated once a later attempt has started.
    next_attempt_at = models.DateTimeField(null=True)
    # When the row may be pruned.
    forget_at = models.DateTimeField()
    # Whether the task is FAILED because it was cancelled, or its message discarded.
    is_cancelled = models.BooleanField(default=False, db_default=False)
    # How often `retry()` has enqueued the task again.
    retries = models.IntegerField(default=0, db_default=0)
    # Whether a message that must not run may still exist, or one is yet to be made due. The row is
    # not pruned meanwhile.
    has_obsolete_message = models.BooleanField(default=False, db_default=False)
    # The latest attempt's `done`, `total` and `note`; see `progress`.
    progress = models.JSONField(null=True)
    # Who has requested that the running task stop, and why.
    stop_request = models.TextField(null=True)
    # The most recent failed attempts, each with `number`, `started_ms`, `ended_ms` and `next_ms`.
    attempts = models.JSONField(null=True)
    # The `finished_at` of the last failure for which `on_failure` was enqueued, or is not needed.
    reported_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "concord_task"
        default_permissions = ()
        verbose_name = _("task")
        verbose_name_plural = _("tasks")
        # PostgreSQL also has those of `indexes`.
        indexes = (
            models.Index(fields=("forget_at",), name="concord_task_forget"),
            models.Index(fields=("enqueued_at",), condition=IS_OPEN, name="concord_task_open"),
            models.Index(fields=("enqueued_at",), name="concord_task_enqueued"),
            models.Index(
                fields=("is_cancelled", "enqueued_at"),
                condition=models.Q(status="FAILED"),
                name="concord_task_failed",
            ),
            models.Index(
                fields=("finished_at",),
                condition=models.Q(status="FAILED"),
                name="concord_task_failed_at",
            ),
            models.Index(
                fields=("enqueued_at",),
                condition=models.Q(has_obsolete_message=True),
                name="concord_task_obsolete",
            ),
        )

    def __str__(self) -> str:
        return str(self.id)

    @property
    def message_id(self) -> str:
        """The id of the task's current message."""
        return resent(self.id, self.retries)

    @property
    def free_runs(self) -> list[FreeRun]:
        """The most recent runs that used no attempt, oldest first."""
        return list(self.call.get(FREE_RUNS, ()))

    @property
    def was_skipped(self) -> bool:
        """Whether `@locked` has skipped the task. Django has only SUCCESSFUL for that."""
        return SKIPPED in self.call

    @property
    def current_wait(self) -> list[str | int]:
        """A value that changes when the task starts, is cancelled or is retried."""
        return [self.status, self.retries, len(self.workers), count(self.free_runs)]

    @property
    def must_become_due(self) -> bool:
        """Whether `run_now()` was called during this wait, and the message may still be delayed."""
        return bool(self.call.get(RUN_NOW) == self.current_wait)

    @classmethod
    def check(cls, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run Django's checks, except the warning that MySQL ignores the index's condition."""
        return [message for message in super().check(**kwargs) if message.id != "models.W037"]


class TaskKey(models.Model):
    """The key of a unique task that has not started. See the package `unique`."""

    task_id = ExactTextField(primary_key=True, max_length=255)
    # Not unique, or callers would wait for each other's transactions.
    digest = ExactTextField(max_length=64)
    # The task's `run_after`, or 0. It is -1 once a worker has closed the key.
    due_ms = models.BigIntegerField()
    priority = models.IntegerField()
    # When the row may be pruned, if no worker has deleted it.
    expires_ms = models.BigIntegerField()

    class Meta:
        db_table = "concord_task_key"
        default_permissions = ()
        indexes = (
            models.Index(fields=("digest", "due_ms"), name="concord_task_key_digest"),
            models.Index(fields=("expires_ms",), name="concord_task_key_expires"),
        )

    def __str__(self) -> str:
        return str(self.task_id)
