"""The dashboard's tables: one record per transaction, and totals per time bucket (roll-ups).

Only the observer process writes these tables, from transaction events, so they can be dropped and
rebuilt. No transaction's outcome depends on them.
"""

from __future__ import annotations

from django.db import models
from django.db.models import Q

from coordination.base.observer.storage.record_models import PackableRecord
from coordination.transactions.core.choices import RecordState
from coordination.transactions.stores.record_packing import PACKED_RECORDS


class TransactionRecord(PackableRecord):
    """A transaction as derived from its events, with a summary of what it waits for."""

    gid = models.TextField(primary_key=True)
    feed_seq = models.BigIntegerField()
    version = models.IntegerField()
    name = models.TextField()
    protocol = models.TextField()
    node = models.TextField()
    key = models.TextField(null=True)
    state = models.TextField(choices=[(state.value, state.value) for state in RecordState])
    outcome = models.TextField(null=True)
    reason = models.TextField()
    heuristic = models.TextField()
    branches = models.JSONField()
    begun_at = models.DateTimeField(null=True)
    deadline_at = models.DateTimeField(null=True)
    decided_at = models.DateTimeField(null=True)
    ended_at = models.DateTimeField(null=True)
    waits_for = models.TextField()
    gap = models.BooleanField()

    packing = PACKED_RECORDS

    class Meta:
        db_table = "concord_transaction_record"
        default_permissions = ()
        indexes = (
            models.Index(fields=("-begun_at", "-gid"), name="concord_txrecord_begun"),
            models.Index(fields=("state", "-begun_at"), name="concord_txrecord_state"),
            models.Index(fields=("name", "-begun_at"), name="concord_txrecord_name"),
            models.Index(
                fields=("begun_at",),
                condition=Q(ended_at__isnull=True),
                name="concord_txrecord_open",
            ),
            models.Index(
                fields=("-begun_at",), condition=~Q(heuristic=""), name="concord_txrecord_heur"
            ),
        )

    def __str__(self) -> str:
        return f"{self.gid} {self.state}"


class RollUp(models.Model):
    """The transaction counts and latencies of one 5-second interval, for the dashboard's rates.

    The intervals follow the clock of the coordinator's database.
    """

    bucket = models.DateTimeField(primary_key=True)
    begun = models.IntegerField(default=0)
    committed = models.IntegerField(default=0)
    aborted = models.IntegerField(default=0)
    ended = models.IntegerField(default=0)
    # Time from begin to decision, for the transactions decided in this bucket.
    decide_ms_sum = models.BigIntegerField(default=0)
    decide_ms_max = models.IntegerField(default=0)
    # Time from decision to end (while databases may disagree), for those ended in this bucket.
    window_ms_sum = models.BigIntegerField(default=0)
    window_ms_max = models.IntegerField(default=0)
    window_10ms = models.IntegerField(default=0)
    window_100ms = models.IntegerField(default=0)
    window_1s = models.IntegerField(default=0)
    window_10s = models.IntegerField(default=0)
    window_longer = models.IntegerField(default=0)

    class Meta:
        db_table = "concord_rollup"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.bucket:%H:%M:%S}"
