"""The tables of CELERY_OUTBOX. A column that ends in `_us` has the database's time, or 0."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.base.columns import ExactTextField


class CeleryMessage(models.Model):
    """One message of a Celery task, in the database of the transaction that sent it."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    # A retry or a replacement has the same task id, and a row of its own.
    task_id = ExactTextField(max_length=255)
    task = ExactTextField(max_length=255)
    retries = models.IntegerField()
    # Empty if the message may reach several queues. It is then sent once, and never claimed.
    queue = ExactTextField(max_length=255)
    priority = models.IntegerField()
    # The address of the broker for which it was made. Empty stands for any.
    broker = ExactTextField(max_length=32, db_default="")
    # A `CeleryState`.
    state = ExactTextField(max_length=16)
    # An `EncodedMessage`, encrypted under ENCRYPTION. Otherwise see `secret_removal`.
    payload = models.BinaryField(null=True)
    # The class of an exception, or a `LossReason`.
    error = ExactTextField(max_length=255, db_default="")
    # A `StoredFailure`, encrypted under ENCRYPTION.
    failure = models.BinaryField(null=True)
    # A `SweepReason`: why it was last sent again, held or ended without a run.
    reason = ExactTextField(max_length=32, db_default="")

    sends = models.IntegerField(db_default=0)
    starts = models.IntegerField(db_default=0)
    # How often it was sent again after it had vanished, and how often a run was cut off.
    losses = models.IntegerField(db_default=0)
    crashes = models.IntegerField(db_default=0)
    # Whether it seemed lost at the sweeper's last check.
    is_suspect = models.BooleanField(db_default=False)
    may_rerun = models.BooleanField(db_default=False)
    # A `Retained`: what stays of its arguments when it ends, because it was repeated.
    retained = ExactTextField(max_length=8, db_default="")

    # The token of the sender or the run that has the lease.
    owner = ExactTextField(max_length=32, db_default="")
    # The copy that was claimed last, its worker, and the worker of the run before.
    copy_id = ExactTextField(max_length=32, db_default="")
    worker = ExactTextField(max_length=255, db_default="")
    previous_worker = ExactTextField(max_length=255, db_default="")

    created_us = models.BigIntegerField()
    eta_us = models.BigIntegerField()
    expires_us = models.BigIntegerField()
    sent_us = models.BigIntegerField(db_default=0)
    # When a worker last had the message waiting. No earlier purge or start says that it is gone.
    seen_us = models.BigIntegerField(db_default=0)
    started_us = models.BigIntegerField(db_default=0)
    ended_us = models.BigIntegerField(db_default=0)
    # When the lease ends, or the ended row is pruned. For a lost or held row, when it became that.
    # A discarded row of which Celery does not know yet has `UNREPORTED_US` added.
    due_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_celery_message"
        verbose_name = _("Celery task")
        verbose_name_plural = _("Celery tasks")
        default_permissions = ()
        indexes = (
            models.Index(fields=("node", "state", "due_us"), name="concord_celery_due"),
            models.Index(
                fields=("node", "state", "queue", "priority", "created_us"),
                name="concord_celery_order",
            ),
            models.Index(fields=("task_id",), name="concord_celery_task_id"),
            models.Index(fields=("created_us",), name="concord_celery_created"),
        )

    def __str__(self) -> str:
        return f"{self.task} {self.task_id}"


class CeleryWorker(models.Model):
    """One queue of a Celery worker. See `QueueWorker`."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    # A `RecordKind`.
    kind = ExactTextField(max_length=16, db_default="worker")
    worker = ExactTextField(max_length=255)
    queue = ExactTextField(max_length=255)
    broker = ExactTextField(max_length=32, db_default="")
    since_us = models.BigIntegerField()
    seen_us = models.BigIntegerField()
    prefetch = models.IntegerField()
    claims = models.BooleanField()
    is_receiving = models.BooleanField()

    class Meta:
        db_table = "concord_celery_worker"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.worker} {self.queue}"


class CeleryBroker(models.Model):
    """What the sweeper has seen of one of a node's brokers."""

    # "NODE@ADDRESS".
    node = ExactTextField(primary_key=True, max_length=64)
    # Changes when Redis restarts or another server takes over.
    server_id = ExactTextField(max_length=255)
    # When the sweeper last noticed that the broker had lost data.
    loss_us = models.BigIntegerField()
    # The last `loss_us` that has an incident.
    incident_us = models.BigIntegerField(db_default=0)
    # Redis's count of evicted keys, and when the sweeper last saw it change.
    evictions = models.BigIntegerField(db_default=0)
    eviction_us = models.BigIntegerField(db_default=0)
    # Since when a loss would have shown, or 0 for as long as the record exists.
    since_us = models.BigIntegerField(db_default=0)
    # When a sweeper last watched this address.
    seen_us = models.BigIntegerField(db_default=0)
    # The address at which a sweeper reaches the same broker, if that is another one.
    same_as = ExactTextField(max_length=32, db_default="")

    class Meta:
        db_table = "concord_celery_broker"
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.node)


class CeleryPurge(models.Model):
    """The last time that Celery has purged a queue."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    broker = ExactTextField(max_length=32)
    queue = ExactTextField(max_length=255)
    purged_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_celery_purge"
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.queue)


class CeleryRollup(models.Model):
    """The sums of a few thousand runs, which have ended from `from_us` until before `until_us`."""

    id = ExactTextField(primary_key=True, max_length=32)
    node = ExactTextField(max_length=64)
    # A key of `OUTCOMES`.
    outcome = ExactTextField(max_length=16)
    from_us = models.BigIntegerField()
    until_us = models.BigIntegerField()
    # JSON: for each task name and state, those two and the fields of a `RunTally`.
    tallies = models.TextField()

    class Meta:
        db_table = "concord_celery_rollup"
        default_permissions = ()
        indexes = (
            models.Index(fields=("node", "outcome", "until_us"), name="concord_celery_rollup_end"),
        )

    def __str__(self) -> str:
        return f"{self.outcome} {self.from_us}"
