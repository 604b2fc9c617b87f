"""The tables of queues in a database store.

Only the SQL functions (PostgreSQL) or the store class (SQLite) write them. All times are in
microseconds of the store's clock.
"""

from __future__ import annotations

from enum import IntEnum

from django.db import models
from django.db.models import F, Q
from django.db.models.lookups import LessThan

ARRIVAL_SEQ = "CASE WHEN due_us < 0 THEN -due_us ELSE seq END"
"""SQL for the `seq` with which a message arrived. Scans and bulk operations identify it by that."""


class MessageStage(IntEnum):
    """The state of a message, as stored in `QueueMessage.stage`."""

    READY = 0
    DELAYED = 1
    ARRIVED = 2
    """Newly added to a message group, and not yet checked for an earlier message of that group."""
    WAITING_FOR_GROUP = 3
    """Waiting for an earlier message of its group, which is ready, delayed or in flight."""
    IN_FLIGHT = 4


class QueueRow(models.Model):
    """A queue's name, options (`declaration`, as JSON) and pause flags."""

    id = models.BigAutoField(primary_key=True)
    name = models.TextField(unique=True)
    declaration = models.TextField()
    publishing_paused = models.BooleanField(default=False)
    consuming_paused = models.BooleanField(default=False)
    # The last sequence number on SQLite. PostgreSQL uses a sequence, which never blocks.
    last_seq = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "concord_queue"
        default_permissions = ()

    def __str__(self) -> str:
        return self.name


class QueueMessage(models.Model):
    """A message that is currently in a queue."""

    pk = models.CompositePrimaryKey("queue_id", "stage", "sort", "seq")
    queue_id = models.BigIntegerField()
    stage = models.SmallIntegerField()
    # The sort key within a stage. READY: 9 - priority, or -1 if the message's previous lease
    # expired. DELAYED: the due time. IN_FLIGHT: the lease's end.
    sort = models.BigIntegerField()
    # The position in the queue. A message gets the next one when it arrives, and when a delay ends.
    seq = models.BigIntegerField()
    message = models.TextField()
    body = models.TextField()
    headers = models.TextField()
    priority = models.SmallIntegerField()
    grp = models.TextField()
    published_us = models.BigIntegerField()
    # The due time that the publisher gave, or 0. When a delay ends, the negated `seq` with which
    # the message arrived replaces it; see `ARRIVAL_SEQ`. A move to another queue resets it to 0.
    due_us = models.BigIntegerField()
    expires_us = models.BigIntegerField()
    attempts = models.IntegerField()
    # The op id of the `reserve` call that holds the message.
    taken_by = models.TextField()
    suspect = models.BooleanField()
    # For a dead letter, the queue in which it failed.
    source = models.TextField()
    # The last error, as a single line of JSON.
    error = models.TextField()

    class Meta:
        db_table = "concord_queue_message"
        default_permissions = ()
        # Every state change writes to each index, so indexes for rare cases are partial. All but
        # the primary key contain an expression, so that each statement selects its index
        # explicitly: the planner's statistics often describe an empty queue. The group condition is
        # not `> ''`, which SQLite would treat as a range and scan all groups of the queue.
        indexes = (
            models.Index(F("seq") + 0, condition=Q(taken_by__gt=""), name="concord_queue_taken"),
            models.Index(
                F("queue_id") + 0,
                "grp",
                "stage",
                "seq",
                condition=~Q(grp=""),
                name="concord_queue_group",
            ),
            models.Index(
                F("queue_id") + 0,
                "expires_us",
                condition=Q(expires_us__gt=0, taken_by=""),
                name="concord_queue_expiring",
            ),
            models.Index(
                F("queue_id") + 0,
                "source",
                "seq",
                condition=~Q(source=""),
                name="concord_queue_source",
            ),
            # Without the messages in flight, so that reserving and extending do not write to it.
            models.Index(
                fields=("message",),
                condition=Q(LessThan(F("stage") + 0, MessageStage.IN_FLIGHT.value)),
                name="concord_queue_message_id",
            ),
        )

    def __str__(self) -> str:
        return self.message


class QueueTally(models.Model):
    """An increment to a queue's totals (messages published, acked and so on).

    Each call inserts a new row instead of updating a shared one, so that calls never wait for each
    other. The totals are the sum of the rows, which are merged periodically. On PostgreSQL the
    table has three more columns; see `postgresql/functions/counts.sql`.
    """

    id = models.BigAutoField(primary_key=True)
    queue_id = models.BigIntegerField()
    published = models.BigIntegerField(db_default=0)
    acked = models.BigIntegerField(db_default=0)
    dead = models.BigIntegerField(db_default=0)
    expired = models.BigIntegerField(db_default=0)
    purged = models.BigIntegerField(db_default=0)
    moved_in = models.BigIntegerField(db_default=0)
    moved_out = models.BigIntegerField(db_default=0)
    redriven = models.BigIntegerField(db_default=0)
    delivered = models.BigIntegerField(db_default=0)
    lapsed = models.BigIntegerField(db_default=0)

    class Meta:
        db_table = "concord_queue_tally"
        default_permissions = ()
        indexes = (models.Index(fields=("queue_id",), name="concord_queue_tally_queue"),)

    def __str__(self) -> str:
        return f"queue {self.queue_id}"


class QueueAnswer(models.Model):
    """The saved result of a queue operation, returned again to a retry with the same op id.

    The column `said` holds the result. Rows that never expire have another use: they hold the
    permits that let encrypted messages move between queues. See `sql_codec.PERMIT_UNTIL_US`.
    """

    pk = models.CompositePrimaryKey("queue_id", "op")
    queue_id = models.BigIntegerField()
    op = models.TextField()
    said = models.TextField()
    until_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_queue_answer"
        default_permissions = ()
        indexes = (models.Index(fields=("until_us",), name="concord_queue_answer_until"),)

    def __str__(self) -> str:
        return self.op


class QueueDedup(models.Model):
    """The id of the first message that was published with a given `dedup_id`.

    Until `until_us`, later messages with the same `dedup_id` are dropped.
    """

    pk = models.CompositePrimaryKey("queue_id", "dedup")
    queue_id = models.BigIntegerField()
    dedup = models.TextField()
    message = models.TextField()
    until_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_queue_dedup"
        default_permissions = ()
        indexes = (models.Index(fields=("until_us",), name="concord_queue_dedup_until"),)

    def __str__(self) -> str:
        return self.dedup


class QueueWaiter(models.Model):
    """A `reserve` call that is waiting for a message, and the channel that notifies its process."""

    pk = models.CompositePrimaryKey("queue_id", "op")
    queue_id = models.BigIntegerField()
    op = models.TextField()
    channel = models.TextField()
    until_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_queue_waiter"
        default_permissions = ()

    def __str__(self) -> str:
        return self.op


class QueueHold(models.Model):
    """Capacity that a prepared transaction has reserved in a queue.

    On PostgreSQL, only a server that cannot prepare transactions gets such rows.
    """

    pk = models.CompositePrimaryKey("queue_id", "branch")
    queue_id = models.BigIntegerField()
    branch = models.TextField()
    messages = models.IntegerField()
    at_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_queue_hold"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.messages} for {self.branch}"


class QueueEvent(models.Model):
    """One change to a queue on SQLite. PostgreSQL writes to the shared event table instead."""

    id = models.BigAutoField(primary_key=True)
    kind = models.TextField()
    name = models.TextField()
    at_us = models.BigIntegerField()
    node = models.TextField()
    data = models.TextField()

    class Meta:
        db_table = "concord_queue_event"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"
