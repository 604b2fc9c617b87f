"""The source of truth for distributed transactions: the rows from which the engine decides.

`Transaction` and `Branch` are in the coordinator's database; `Witness` and `Barrier` are in every
participant's database. So is `CommitRecord`, on PostgreSQL. No code writes them through the ORM.
"""

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.transactions.core.choices import (
    ROW_REGISTER,
    ActualOutcome,
    Form,
    Heuristic,
    Mode,
    Outcome,
    Vote,
)


def _choices(enum: type) -> list[tuple[str, str]]:
    return [(member.value, member.value.replace("_", " ")) for member in enum]  # type: ignore[attr-defined]


class Transaction(models.Model):
    """The coordinator's row for one distributed transaction.

    `outcome` can be written only once, which a database trigger enforces.
    """

    gid = models.CharField(primary_key=True, max_length=64)
    name = models.CharField(max_length=200)
    protocol = models.CharField(max_length=8)
    node = models.CharField(max_length=16)
    key = models.CharField(max_length=200, null=True)
    digest = models.CharField(max_length=64)
    outcome = models.CharField(max_length=9, null=True, choices=_choices(Outcome))
    reason = models.TextField(default="")
    decided_by = models.CharField(max_length=100, default="")
    pending = models.SmallIntegerField()
    unfinished = models.SmallIntegerField()
    heuristic = models.CharField(
        max_length=8, default=Heuristic.NONE.value, blank=True, choices=_choices(Heuristic)
    )
    version = models.IntegerField(default=1)
    created_at = models.DateTimeField()
    deadline_at = models.DateTimeField()
    decided_at = models.DateTimeField(null=True)
    ended_at = models.DateTimeField(null=True)
    audited_at = models.DateTimeField(null=True)
    next_at = models.DateTimeField(null=True)
    attempts = models.IntegerField(default=0)
    claimed_messages = models.JSONField(null=True)
    """The ids of the signed prepare messages that workers have received, or null for none."""
    mailbox = models.CharField(max_length=120, default="")
    then_signature = models.JSONField(null=True)
    continued_at = models.DateTimeField(null=True)
    register = models.CharField(max_length=100, default=ROW_REGISTER)
    """Where the decision to commit or abort is stored.

    The value is "database" (this row), "paxos" (a quorum of servers) or the alias of a store.
    """
    period = models.IntegerField(null=True)
    """The day, counted from 1970, that groups this transaction's outcome with others for deletion.

    It applies if the outcome is stored outside this row (see `register`). Such outcomes are deleted
    one whole day at a time.
    """

    class Meta:
        db_table = "concord_transaction"
        default_permissions = ()
        verbose_name = _("transaction")
        verbose_name_plural = _("transactions")
        indexes = [
            models.Index(
                fields=["next_at"],
                condition=models.Q(next_at__isnull=False),
                name="concord_tx_due",
            ),
            models.Index(
                fields=["ended_at"],
                condition=models.Q(ended_at__isnull=False, audited_at__isnull=True),
                name="concord_tx_unaudited",
            ),
            models.Index(fields=["-created_at"], name="concord_tx_created"),
        ]
        constraints = [
            models.CheckConstraint(
                condition=models.Q(outcome__isnull=True)
                | models.Q(outcome__in=[member.value for member in Outcome]),
                name="concord_tx_outcome",
            ),
        ]

    def __str__(self) -> str:
        return self.gid


class Branch(models.Model):
    """One participant's part of a transaction: its arguments, its vote and its result."""

    # No constraint: only `concord_begin` inserts these rows, both in one statement, and checking
    # the foreign key was a tenth of the database's work for a transaction.
    transaction = models.ForeignKey(
        Transaction,
        on_delete=models.CASCADE,
        related_name="branches",
        db_index=False,
        db_constraint=False,
    )
    seq = models.SmallIntegerField()
    participant = models.CharField(max_length=200)
    node = models.CharField(max_length=16)
    using = models.CharField(max_length=100)
    mode = models.CharField(max_length=8, choices=_choices(Mode))
    form = models.CharField(max_length=9, choices=_choices(Form))
    args = models.JSONField(default=dict)
    after = models.JSONField(default=list)
    result = models.JSONField(null=True)
    """What the participant returned (see `core.results.Returned`), or null while unknown."""
    parent = models.SmallIntegerField(null=True)
    """The number of the branch whose participant added this branch in a nested transaction, if any.
    """
    vote = models.CharField(max_length=9, null=True, choices=_choices(Vote))
    reason = models.TextField(default="")
    actual = models.CharField(max_length=18, null=True, choices=_choices(ActualOutcome))
    after_commit = models.BooleanField(default=False)
    attempts = models.IntegerField(default=0)
    last_error = models.TextField(default="")
    voted_at = models.DateTimeField(null=True)
    precommitted_at = models.DateTimeField(null=True)
    """Three-phase commit only: when the branch learned that every vote was yes."""
    finished_at = models.DateTimeField(null=True)
    next_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "concord_branch"
        default_permissions = ()
        verbose_name = _("transaction branch")
        verbose_name_plural = _("transaction branches")
        constraints = [
            models.UniqueConstraint(fields=["transaction", "seq"], name="concord_branch_seq"),
        ]

    def __str__(self) -> str:
        return f"{self.transaction_id}:{self.seq}"


class Witness(models.Model):
    """A row in the participant's own database that proves whether a branch committed or aborted.

    A row of kind `W` is inserted in the same database transaction as the branch's work, so it is
    visible exactly when that work has committed. A row of kind `A` (a tombstone) marks the branch
    as aborted, and stops a late message from preparing it.
    """

    branch_gid = models.CharField(primary_key=True, max_length=80)
    kind = models.CharField(max_length=1)
    after_commit = models.JSONField(null=True)
    at = models.DateTimeField()
    # For another project's branch: when the pruner first saw the row. `at` precedes the prepare,
    # and the branch may have stayed prepared for a long time.
    seen_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "concord_witness"
        default_permissions = ()
        verbose_name_plural = "witnesses"

    def __str__(self) -> str:
        return f"{self.branch_gid} {self.kind}"


class CommitRecord(models.Model):
    """One database's record of a commit that one of a block's databases decides.

    It is inserted with the block's work, and the decider's is the decision; see `deciding.records`.
    The table also holds the rows of `deciding.finish_notes`.
    """

    branch_gid = models.TextField(primary_key=True, db_collation="C")
    outcome = models.TextField()
    details = models.TextField()
    at = models.DateTimeField()

    class Meta:
        db_table = "concord_commit"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.branch_gid} {self.outcome}"


class Barrier(models.Model):
    """A row that records a TCC or saga step (`op`) of a branch, so that the step cannot run twice.

    `reason` names the step that inserted the row. It differs from `op` when a cancel inserts the
    row of the reserve step ("try"), to stop a late reserve from running.

    The rows of `branches.result_rows` hold a branch's result in the column `after_commit`.
    """

    branch_gid = models.CharField(max_length=80)
    op = models.CharField(max_length=9)
    reason = models.CharField(max_length=7)
    after_commit = models.JSONField(null=True)
    at = models.DateTimeField()

    class Meta:
        db_table = "concord_barrier"
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["branch_gid", "op"], name="concord_barrier_op"),
        ]

    def __str__(self) -> str:
        return f"{self.branch_gid} {self.op}"
