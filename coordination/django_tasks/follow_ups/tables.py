"""The groups of `enqueue_many(then=...)`, in the database of the transaction that made them."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.base.columns import ExactTextField


class PartOutcome(models.IntegerChoices):
    """What is known of a part. It is kept because the part's result may be pruned."""

    PENDING = 0
    SUCCEEDED = 1
    FAILED = 2
    """An operator's retry makes it pending again, until the group has finished."""


class TaskGroup(models.Model):
    """Some tasks, and the one to enqueue when they have all ended."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    # The dotted path of the parts' task, and the database of their results.
    task = ExactTextField(max_length=255)
    results_database = ExactTextField(max_length=255)
    size = models.IntegerField()
    # The final step's id and call. The call loses its arguments once it is enqueued.
    then_id = ExactTextField(max_length=32)
    then_call = models.JSONField()
    created_at = models.DateTimeField()
    # From when a part without a result counts as failed. Before, its row may be yet to come.
    prunable_at = models.DateTimeField()
    finished_at = models.DateTimeField(null=True)
    # The count that the final step was given.
    failed = models.IntegerField(null=True)
    # When the sweeper next looks at the parts after `scanned_to`, or prunes a finished group.
    check_at = models.DateTimeField()
    scanned_to = models.BigIntegerField(default=0)

    class Meta:
        db_table = "concord_task_group"
        verbose_name = _("task group")
        verbose_name_plural = _("task groups")
        default_permissions = ()
        indexes = (models.Index(fields=("node", "check_at"), name="concord_task_group_check"),)

    def __str__(self) -> str:
        return str(self.id)


class TaskPart(models.Model):
    """One call of a group. Several can have joined the same unique task."""

    id = models.BigAutoField(primary_key=True)
    group_id = ExactTextField(max_length=32)
    task_id = ExactTextField(max_length=255)
    outcome = models.SmallIntegerField(db_default=PartOutcome.PENDING.value)

    class Meta:
        db_table = "concord_task_part"
        default_permissions = ()
        indexes = (
            models.Index(fields=("group_id", "outcome", "id"), name="concord_task_part_group"),
            models.Index(fields=("task_id",), name="concord_task_part_task"),
        )

    def __str__(self) -> str:
        return str(self.task_id)
