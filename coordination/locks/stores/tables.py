"""The tables of the PostgreSQL lock store.

Only the SQL functions `concord_lock_*` write to them. Times are microseconds on the server's clock.
"""

from django.db import models

from coordination.locks.core.choices import ClaimState, LockMode, ResourceKind


class LockRow(models.Model):
    """The row of one resource: a lock, semaphore, election or barrier.

    Every operation on the resource locks this row first. Rows of unused resources are deleted, and
    `LockFloor` keeps their fencing tokens from being reused.
    """

    kind = models.TextField(choices=[(kind.value, kind.value) for kind in ResourceKind])
    name = models.TextField()
    token = models.BigIntegerField()
    """The most recently issued fencing token, or a lower bound for future tokens."""
    version = models.BigIntegerField()
    """The sequence number of the latest event of this resource."""
    sole = models.TextField(null=True)
    """A summary that lets an uncontended operation skip reading the `LockClaim` rows.

    It is the holder's request id if there is one holder and no waiter, and empty if the resource is
    free. NULL means that the `LockClaim` rows must be read.
    """
    ends_us = models.BigIntegerField()
    """When the `sole` holder's lease expires. Otherwise, when the resource was last in use."""

    class Meta:
        db_table = "concord_lock"
        default_permissions = ()
        verbose_name = "stored lock"
        constraints = [models.UniqueConstraint(fields=["kind", "name"], name="concord_lock_name")]

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


class LockClaim(models.Model):
    """One request that holds a lock or waits for it."""

    pk = models.CompositePrimaryKey("lock_id", "call")
    lock_id = models.BigIntegerField()
    call = models.TextField()
    position = models.BigIntegerField()
    """The order of arrival in the wait queue."""
    mode = models.TextField(choices=[(mode.value, mode.value) for mode in LockMode])
    capacity = models.IntegerField()
    """The number of permits of a semaphore, or of parties of a barrier."""
    state = models.TextField(choices=[(state.value, state.value) for state in ClaimState])
    token = models.BigIntegerField(null=True)
    since_us = models.BigIntegerField()
    until_us = models.BigIntegerField()
    """When the lease expires. A waiter is dropped at this time unless a heartbeat extends it."""
    revoked_at_us = models.BigIntegerField(null=True)
    place = models.IntegerField()
    """For a barrier, the party's index from 0 within the group that passed together."""
    owner = models.TextField()
    context = models.TextField()
    metadata = models.TextField()
    channel = models.TextField()
    """The NOTIFY channel on which the waiter's process listens. It also identifies that process."""
    alive_until_us = models.BigIntegerField(null=True)
    """If set, the grant may end from this time, once its process is silent and has no session."""

    class Meta:
        db_table = "concord_lock_claim"
        default_permissions = ()
        verbose_name = "claim"
        indexes = [
            models.Index(
                fields=["lock_id", "position"],
                condition=models.Q(token__isnull=True),
                name="concord_lock_claim_queue",
            ),
            models.Index(
                fields=["lock_id", "token"],
                condition=models.Q(token__isnull=False),
                name="concord_lock_claim_holders",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.owner} {self.state}"


class LockAnswer(models.Model):
    """The saved result of a finished lock request.

    A retry or a delayed duplicate of the request gets this result instead of running again.
    """

    pk = models.CompositePrimaryKey("lock_id", "call")
    lock_id = models.BigIntegerField()
    call = models.TextField()
    said = models.TextField()
    """The saved result: "released", "left" (the wait queue) or "lost" (the lock was not held).

    For a forced release, this lists the fencing tokens of the removed holders instead.
    """
    until_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_lock_answer"
        default_permissions = ()
        verbose_name = "answer"
        indexes = [models.Index(fields=["until_us"], name="concord_lock_answer_until")]

    def __str__(self) -> str:
        return f"{self.call} {self.said}"


class LockFloor(models.Model):
    """A single row that keeps fencing tokens increasing after a lock's `LockRow` is deleted.

    It holds the lower bound for the tokens of all resources that have no `LockRow`.
    """

    id = models.SmallIntegerField(primary_key=True)
    token = models.BigIntegerField()

    class Meta:
        db_table = "concord_lock_floor"
        default_permissions = ()
        verbose_name = "floor"

    def __str__(self) -> str:
        return str(self.token)
