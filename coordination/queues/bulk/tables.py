"""The table that holds an operator's bulk move, redrive or purge of messages, and its progress."""

from __future__ import annotations

from enum import StrEnum

from django.db import models
from django.db.models.functions import Now
from django.utils.translation import gettext_lazy as _


class BulkAction(StrEnum):
    """What a bulk operation does to the messages."""

    REDRIVE = "redrive"
    """Move the messages that failed in a queue from its dead-letter queue back into that queue."""
    PURGE = "purge"
    """Delete the messages."""
    MOVE = "move"
    """Move the messages to another queue."""


class BulkState(StrEnum):
    """The state of a bulk operation."""

    RUNNING = "running"
    """Not finished. If `error` is set, the last step will be retried."""
    DONE = "done"
    STOPPED = "stopped"
    """Stopped by an operator, or because it is unknown whether the store applied the last step.

    The operation can be resumed.
    """
    FAILED = "failed"
    """The bulk operation failed permanently and will not be retried."""


class _WithoutChosen(models.Manager["QueueSweep"]):
    def get_queryset(self) -> models.QuerySet[QueueSweep]:
        return super().get_queryset().defer("chosen")  # it can hold megabytes


class QueueSweep(models.Model):
    """A bulk move, redrive or purge that an operator requested, and its progress.

    The row is kept as history after the operation ends.
    """

    # An idempotency key that the requester chooses.
    op = models.TextField(primary_key=True)
    verb = models.TextField(choices=[(verb.value, verb.value) for verb in BulkAction])
    store = models.TextField()
    # The queue to act on. For a redrive, the queue in which the messages failed.
    queue = models.TextField()
    # The target queue of a move; otherwise empty.
    to = models.TextField(default="")
    # The message count that the operator was shown. No more messages are affected.
    at_most = models.BigIntegerField()
    # A lower bound: a step whose process died may not be counted.
    done = models.BigIntegerField(default=0)
    steps = models.IntegerField(default=0)
    # The store's position for the next step. It excludes messages published after the first step.
    cursor = models.TextField(null=True)
    # If the operation covers only chosen messages: a JSON list of their sequence numbers and ids,
    # kept until the operation is over. `cursor` is then a position in that list.
    chosen = models.TextField(null=True)
    state = models.TextField(choices=[(state.value, state.value) for state in BulkState])
    # The error of the last step, if it failed.
    error = models.TextField(default="")
    failures = models.IntegerField(default=0)
    # True while a step that cannot be repeated has started and not reported its result.
    stepping = models.BooleanField(default=False)
    actor = models.TextField()
    reason = models.TextField()
    ended_by = models.TextField(default="")
    began_at = models.DateTimeField(db_default=Now())
    stepped_at = models.DateTimeField(db_default=Now())
    due_at = models.DateTimeField(db_default=Now())
    ended_at = models.DateTimeField(null=True)

    objects = _WithoutChosen()

    class Meta:
        db_table = "concord_queue_sweep"
        default_permissions = ()
        verbose_name = _("bulk operation")
        verbose_name_plural = _("bulk operations")
        indexes = (
            models.Index(
                fields=("due_at",),
                condition=models.Q(state="running"),
                name="concord_queue_sweep_due",
            ),
            models.Index(fields=("store", "queue", "-began_at"), name="concord_queue_sweep_of"),
        )

    def __str__(self) -> str:
        return f"{self.verb} {self.queue} {self.state}"
