"""The monitoring tables of locks: the current state of each lock, and one row per acquisition.

`concord observe` writes them from lock events, so they can be dropped and rebuilt. No locking
decision is based on them. Semaphores, elections and barriers use the same tables.
"""

from __future__ import annotations

from django.db import models
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from coordination.base.observer.storage.record_format import RecordFormat
from coordination.base.observer.storage.record_models import PackableRecord
from coordination.locks.core.choices import ResourceKind


class LockRecord(PackableRecord):
    """The state of one lock, semaphore, election or barrier (a resource), built from its events.

    Times use the store's clock. A holder's lease is over once its `until` time has passed, even if
    no expiry event has been recorded yet.
    """

    key = models.TextField(primary_key=True)
    """The store alias, resource kind and resource name, in the form `store kind name`. The
    resource's events have the same text in their `name` column.
    """
    store = models.TextField()
    kind = models.TextField(choices=[(kind.value, kind.value) for kind in ResourceKind])
    name = models.TextField()
    feed_seq = models.BigIntegerField()
    version = models.IntegerField()
    # Keys of each holder: id, mode, limit, state (held or handed), owner, context, node, metadata,
    # token, since, until, renewed_at, renewals, waited_ms, revoked_at, revoke_reason, and
    # timeouts (count, first_ms, last_ms) once a waiter has timed out behind the holder.
    holders = models.JSONField()
    # In queue order. Keys of each waiter: id, mode, limit, owner, context, node, metadata, since.
    waiters = models.JSONField()
    holding = models.IntegerField()
    waiting = models.IntegerField()
    owner = models.TextField()
    """The `owner` label of the lock's first current holder, or empty if the lock is free."""
    token = models.BigIntegerField()
    """The most recently issued fencing token."""
    until = models.DateTimeField(null=True)
    """The latest lease expiry among the lock's current holders, or null if the lock is free."""
    waiting_since = models.DateTimeField(null=True)
    """When the waiter at the head of the wait queue joined it, or null if there are no waiters."""
    timed_out_at = models.DateTimeField(null=True)
    """When a waiter last timed out behind one of the current holders, or null if none has."""
    # Distinguishes a lock that was released from one whose lease expired.
    last_end = models.TextField()
    """How the last grant ended: released, expired, forced, or unseen (the event was lost). Empty if
    no grant has ended yet.
    """
    changed_at = models.DateTimeField()
    """When a holder or waiter was last added, removed or asked to release. Renewals do not
    count.
    """
    hold_ms_p95 = models.IntegerField(null=True)
    """The 95th percentile of recent hold times."""
    disputed = models.TextField()
    """A description of a mutual exclusion violation that the audit found for this resource.

    Empty if there is none, or if an operator has acknowledged it.
    """
    gap = models.BooleanField()
    """Whether this row may be inaccurate, because the store lost events after the resource's state
    was last fully known.
    """
    era = models.IntegerField(default=0)
    """How many times the lock store had lost events, as of this row's last event."""
    # Recent hold times in milliseconds.
    held_ms = models.JSONField(default=list)
    # Recently ended grants (id, token, owner), used to identify the sender of a rejected release.
    former = models.JSONField(default=list)

    packing = RecordFormat(
        table="concord_lock_record",
        names=("key",),
        order="changed_at",
        ended="changed_at",
        constants={
            "holding": "0",
            "waiting": "0",
            "until": "NULL::timestamptz",
            "last_end": "'released'::text",
            "disputed": "''::text",
            "gap": "false",
        },
        # Another use rewrites the batch, so only rarely used locks are packed. The store finds a
        # packed lock's version in `LockWatch`.
        condition="""r.changed_at < now() - interval '10 min' AND jsonb_array_length(r.former) < 5
            AND r.version = (SELECT version FROM concord_lock_watch WHERE key = r.key)""",
    )

    class Meta:
        db_table = "concord_lock_record"
        default_permissions = ()
        verbose_name = _("lock")
        verbose_name_plural = _("locks")
        indexes = (
            models.Index(fields=("kind", "name"), name="concord_lockrec_name"),
            models.Index(
                fields=("-waiting", "key"), condition=Q(waiting__gt=0), name="concord_lockrec_queue"
            ),
            models.Index(
                fields=("until",), condition=Q(until__isnull=False), name="concord_lockrec_until"
            ),
            models.Index(
                fields=("timed_out_at",),
                condition=Q(timed_out_at__isnull=False),
                name="concord_lockrec_timeout",
            ),
            models.Index(fields=("owner",), name="concord_lockrec_owner"),
            models.Index(fields=("-changed_at", "key"), name="concord_lockrec_changed"),
            models.Index(fields=("key",), condition=Q(gap=True), name="concord_lockrec_gap"),
            models.Index(
                fields=("key",), condition=~Q(disputed=""), name="concord_lockrec_dispute"
            ),
        )

    def __str__(self) -> str:
        return self.key


class LockGrant(PackableRecord):
    """One acquisition of a lock (a grant): who held the lock, from when, and how the hold ended.

    Under heavy load, grants that were held only briefly are sampled, so not all have a row.
    """

    key = models.TextField()
    """The key of the resource's LockRecord."""
    request = models.TextField()
    token = models.BigIntegerField()
    mode = models.TextField()
    owner = models.TextField()
    context = models.TextField()
    asked_at = models.DateTimeField(null=True)
    granted_at = models.DateTimeField()
    until = models.DateTimeField()
    """When the lease expires or expired."""
    renewals = models.IntegerField(default=0)
    ended_at = models.DateTimeField(null=True)
    ended = models.TextField(default="")
    """How the grant ended: released, expired, forced, or unseen (the event was lost). Empty while
    the lock is held.
    """
    actor = models.TextField(default="")
    reason = models.TextField(default="")
    omitted = models.IntegerField(default=0, db_default=0)
    """How many grants of the same lock, shortly before this one, have no row of their own."""

    packing = RecordFormat(
        table="concord_lock_grant",
        names=("key",),
        order="granted_at",
        ended="ended_at",
        constants={"ended": "'released'::text"},
    )

    class Meta:
        db_table = "concord_lock_grant"
        default_permissions = ()
        verbose_name = _("lock history entry")
        verbose_name_plural = _("lock history")
        constraints = (
            models.UniqueConstraint(fields=("key", "token"), name="concord_lockgrant_token"),
        )
        indexes = (
            models.Index(fields=("key", "-granted_at"), name="concord_lockgrant_key"),
            models.Index(fields=("granted_at",), name="concord_lockgrant_at"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.token}"


REFUSED_COMMIT = "commit #"
"""The start of `LockRefusal.what` for a transaction that was rolled back."""


class LockRefusal(models.Model):
    """A release or write that was rejected because the caller no longer held the lock.

    A write is rejected for its stale fencing token. Lock stores emit no event for that, so the
    process that attempted the write inserts the row itself (see `stale_writes`). Rebuilding the
    read models from events therefore leaves those rows in place.
    """

    key = models.TextField()
    """The lock's `LockRecord.key`, or empty if the rejected write's fencing token could not be
    matched to a lock.
    """
    at = models.DateTimeField()
    what = models.TextField()
    """What was rejected: ``release`` for a lock release, or else the target of the write, such as
    ``shop.Order 88197``.
    """
    token = models.BigIntegerField()
    newer = models.BigIntegerField(null=True)
    """The newer fencing token that had superseded `token`, or null if none is known."""
    owner = models.TextField(default="")

    class Meta:
        db_table = "concord_lock_refusal"
        default_permissions = ()
        indexes = (
            models.Index(fields=("key", "-at"), name="concord_lockrefusal_key"),
            models.Index(fields=("at",), name="concord_lockrefusal_at"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.token}"


class LockDeadlock(models.Model):
    """A detected deadlock and how it was resolved."""

    at = models.DateTimeField()
    cycle = models.JSONField()
    """One dict per waiting request, with the keys context (its thread or task), owner, waits_for (a
    LockRecord key), held_by (the blocking thread or task) and since.
    """
    victim = models.TextField()
    rule = models.TextField()

    class Meta:
        db_table = "concord_lock_deadlock"
        default_permissions = ()
        indexes = (models.Index(fields=("-at",), name="concord_lockdeadlock_at"),)

    def __str__(self) -> str:
        return f"{self.victim} at {self.at}"


class LockWatch(models.Model):
    """The mutual exclusion checker's state for one resource, kept independently of LockRecord.

    Rebuilding the `LockRecord` rows does not touch this table, so events are not checked twice.
    """

    key = models.TextField(primary_key=True)
    version = models.IntegerField()
    """The version (per-lock sequence number) of the last event that was checked for violations."""
    state = models.JSONField()

    class Meta:
        db_table = "concord_lock_watch"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.key} v{self.version}"
