"""The monitoring tables of queues: one row per queue, per time interval, and per message.

`concord observe` writes these tables, and an operator's action refreshes a queue's statistics.
Queue operations never depend on them.

Message records and event counts are derived from events, so they can be deleted and rebuilt.
Statistics that were polled from the store, including the `QueueBucket` rows, cannot be rebuilt. If
they are deleted, collection starts again with the next poll.

Times are on the clock of the queue's store, unless a field says otherwise.
"""

from __future__ import annotations

from django.db import models
from django.db.models import Case, F, Q, When
from django.db.models.expressions import RawSQL
from django.db.models.functions import Cast
from django.utils.translation import gettext_lazy as _

from coordination.base.observer.storage.record_format import RecordFormat
from coordination.base.observer.storage.record_models import PackableRecord
from coordination.queues.core.choices import MessageRecordState

_NOTHING = models.Value({}, output_field=models.JSONField())
_LATEST_SAMPLES = """
SELECT json_object_agg(store, seen_at)
FROM (SELECT store, max(seen_at) AS seen_at FROM concord_queue_record GROUP BY store) stores
"""


class QueueRecord(models.Model):
    """The last observed state of a queue. A dead-letter queue has a record like any other queue."""

    key = models.TextField(primary_key=True)
    """The store alias and the queue's name, separated by a space."""
    store = models.TextField()
    name = models.TextField()

    # Sampled from the store in one atomic read.
    sampled_at = models.DateTimeField(null=True)
    """When the queue's statistics were last read from its store, by the store's clock.

    Null if they were never read, and the queue is known only from its events.
    """
    seen_at = models.DateTimeField(null=True)
    """When the queue was last sampled, on this database's clock. Used to compute the sample's
    age.
    """
    is_dormant = models.BooleanField(db_default=False)
    """Whether the queue is empty, and sampled rarely until its next event. See `current_at`."""
    ready = models.BigIntegerField(db_default=0)
    """The number of messages that are due and not reserved.

    This includes messages that must still wait for an earlier message of their group.
    """
    grouped = models.BigIntegerField(db_default=0)
    """How many of the `ready` messages are waiting for an earlier message of their group."""
    delayed = models.BigIntegerField(db_default=0)
    """Messages that are not due yet."""
    in_flight = models.BigIntegerField(db_default=0)
    """The number of messages that consumers have reserved and not yet acked, nacked or rejected.

    Always 0 on RabbitMQ, where each consumer process knows only its own reservations.
    """
    dead = models.BigIntegerField(db_default=0)
    """The number of messages in this queue's dead-letter queue.

    If several queues share the dead-letter queue, the dead letters of all of them are counted.
    """
    oldest_at = models.DateTimeField(null=True)
    """Since when the oldest message has been ready; null if there is none or it is unknown."""
    publishing_paused = models.BooleanField(db_default=False)
    consuming_paused = models.BooleanField(db_default=False)
    max_length = models.BigIntegerField(null=True)
    """The maximum number of messages; null for no limit."""
    dead_letter = models.TextField(db_default="")
    """The name of the dead-letter queue; empty if there is none."""
    options = models.JSONField(db_default=_NOTHING)
    """The queue's options: `visibility_ms`, `max_attempts`, `dead_letter` and `max_length`."""
    extra = models.JSONField(db_default=_NOTHING)
    """Statistics specific to the store's technology, as JSON values."""
    # Totals since the queue was first used. They are exact even if events were lost, and null if
    # the store keeps no totals.
    #     published + moved_in + redriven
    #         = acked + died + expired + purged + moved_out + ready + delayed + in_flight
    published = models.BigIntegerField(null=True)
    acked = models.BigIntegerField(null=True)
    died = models.BigIntegerField(null=True)
    """Messages moved from this queue to its dead-letter queue."""
    expired = models.BigIntegerField(null=True)
    purged = models.BigIntegerField(null=True)
    moved_in = models.BigIntegerField(null=True)
    """Messages moved into this queue. In a dead-letter queue, this includes arriving dead
    letters.
    """
    moved_out = models.BigIntegerField(null=True)
    """Messages moved out of this queue. In a dead-letter queue, this includes redriven messages."""
    redriven = models.BigIntegerField(null=True)
    delivered = models.BigIntegerField(null=True)
    """The number of times that a message was delivered to a consumer, including redeliveries."""
    lapsed = models.BigIntegerField(null=True)
    """Deliveries whose lease expired without an ack, nack or reject."""

    # Derived from events.
    feed_seq = models.BigIntegerField(db_default=0)
    """The sequence number of the queue's last event in the observer's event feed; 0 if there was no
    event.
    """
    event_at = models.DateTimeField(null=True)
    """The time of the queue's last event."""
    events = models.BigIntegerField(db_default=0)
    """The number of events observed. One event can cover many messages."""
    retried = models.BigIntegerField(db_default=0)
    """Failed attempts that were scheduled for a retry, according to the observed events."""
    refused = models.BigIntegerField(db_default=0)
    """The number of receipts (delivery handles) that the store rejected, as in a late ack, because
    they were no longer valid. Counted from the observed events.
    """

    # Written by the auditor.
    gap_at = models.DateTimeField(null=True)
    """When the auditor last found that events of this queue were lost, on this database's clock.

    If this is set, the histories in the queue's `MessageRecord` rows may be incomplete.
    """
    disputed = models.TextField(db_default="")
    """The description of a violation that the auditor found and no operator has acknowledged yet.

    Empty if there is none.
    """

    class Meta:
        db_table = "concord_queue_record"
        default_permissions = ()
        verbose_name = _("queue")
        verbose_name_plural = _("queues")
        indexes = (
            models.Index(fields=("store", "name"), name="concord_queuerec_name"),
            models.Index(fields=("-event_at", "key"), name="concord_queuerec_event"),
            models.Index(
                fields=("key",),
                condition=Q(ready__gt=0) | Q(dead__gt=0),
                name="concord_queuerec_held",
            ),
            models.Index(
                fields=("key",), condition=~Q(disputed=""), name="concord_queuerec_dispute"
            ),
        )

    def __str__(self) -> str:
        return self.key


def current_at() -> Case:
    """Return an expression for when a `QueueRecord` was last known to be current.

    An event would wake a dormant queue, so its record is as current as its store's latest sample.
    """
    latest_samples = RawSQL(_LATEST_SAMPLES, ())  # noqa: S611 - a constant
    of_store = models.Func(
        latest_samples,
        F("store"),
        function="json_extract_path_text",
        output_field=models.TextField(),
    )
    return Case(
        When(is_dormant=True, then=Cast(of_store, models.DateTimeField())), default="seen_at"
    )


class QueueBucket(models.Model):
    """A queue's throughput during one time interval (messages published, acked and so on), and its
    last sampled depth.

    An interval without a row was not sampled. Counts are null if the store keeps no totals. They
    are also null in the first interval after a break in sampling, because it is unknown when during
    the break the messages were processed. In both cases, `died` has the new dead letters, if any.
    """

    key = models.TextField()
    """The queue's `QueueRecord.key`: the store alias and the queue's name."""
    start = models.DateTimeField()
    """The start of the interval, on this database's clock. It lasts `sampler.BUCKET_S` seconds."""
    published = models.BigIntegerField(null=True)
    """Messages that were published, moved or redriven to the queue."""
    delivered = models.BigIntegerField(null=True)
    """The number of deliveries to consumers during the interval, including redeliveries."""
    acked = models.BigIntegerField(null=True)
    died = models.BigIntegerField(null=True)
    expired = models.BigIntegerField(null=True)
    lapsed = models.BigIntegerField(null=True)
    ready = models.BigIntegerField(db_default=0)
    delayed = models.BigIntegerField(db_default=0)
    in_flight = models.BigIntegerField(db_default=0)
    oldest_ms = models.BigIntegerField(null=True)
    """The age of the oldest ready message; null if there was none or it is unknown."""

    class Meta:
        db_table = "concord_queue_bucket"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(fields=("key", "start"), name="concord_queuebucket_once"),
        )
        indexes = (models.Index(fields=("start",), name="concord_queuebucket_start"),)

    def __str__(self) -> str:
        return f"{self.key} {self.start:%H:%M:%S}"


class MessageRecord(PackableRecord):
    """The history of one message in one queue, built from events. The body is not copied here.

    When one call publishes many messages, only the first `projection.HISTORIES_PER_CALL` get a
    record. Under heavy load, only a sample of the messages that were simply delivered once and
    acked get one. A history is incomplete if some of its events were lost.
    """

    key = models.TextField()
    """The queue's `QueueRecord.key`: the store alias and the queue's name."""
    message = models.TextField()
    """The message id. A message that changes queues keeps its id and has a row for each queue."""
    state = models.TextField(choices=[(state.value, state.value) for state in MessageRecordState])
    attempts = models.IntegerField(db_default=0)
    """Attempts in this queue, including the current one."""
    priority = models.SmallIntegerField(null=True)
    """0 (lowest) to 9 (highest); null if unknown, which usually means 0."""
    group = models.TextField(db_default="")
    """The message's group; empty if it has none or it is unknown."""
    taker = models.TextField(db_default="")
    """The op id of the `reserve` call that last leased the message. It is part of the receipt."""
    node = models.TextField(db_default="")
    """The name of the service (its NODE setting) that last reserved the message."""
    published_at = models.DateTimeField(null=True)
    """When the message entered this queue; null if that was not observed."""
    due_at = models.DateTimeField(null=True)
    """When a waiting message becomes due; null if it is not delayed or that is unknown."""
    taken_at = models.DateTimeField(null=True)
    """When the message was last reserved."""
    until = models.DateTimeField(null=True)
    """When the lease of an in-flight message expires."""
    ended_at = models.DateTimeField(null=True)
    """When the message left the queue; null while it is still there."""
    error = models.TextField(db_default="")
    """The error of the last failed attempt."""
    source = models.TextField(db_default="")
    """The queue it was dead-lettered or moved from; empty if it was published directly."""
    went_to = models.TextField(db_default="")
    """The queue it was dead-lettered or moved to."""
    changed_at = models.DateTimeField()
    """The time of the message's last event."""
    event_id = models.BigIntegerField()
    """The id of the message's last event."""
    # The history: the last `projection.HISTORY_LENGTH` events. Each has event (its id, which gives
    # the order), at, kind (`published`, `taken`, `retried`, …), node and op, and where known:
    # attempt, until, error, to, source, actor, reason, lapsed.
    life = models.JSONField()

    packing = RecordFormat(
        table="concord_message_record",
        names=("message", "key"),
        order="id",
        ended="changed_at",
        constants={"state": "'acked'::text", "error": "''::text"},
        condition="NOT r.life @? '$[*].error'",
    )

    class Meta:
        db_table = "concord_message_record"
        default_permissions = ()
        verbose_name = _("message")
        verbose_name_plural = _("messages")
        constraints = (
            # The message id comes first, so that the index also finds every queue a message has
            # been in.
            models.UniqueConstraint(fields=("message", "key"), name="concord_messagerec_once"),
        )
        # Index only immutable columns, so that updating a row touches no index.
        indexes = (models.Index(fields=("key", "-id"), name="concord_messagerec_key"),)

    def __str__(self) -> str:
        return f"{self.key} {self.message} {self.state}"


class QueueWatch(models.Model):
    """The progress and state of the auditor, which checks a queue's events for violations.

    This table is separate from `QueueRecord` and `MessageRecord`, so that rebuilding those from
    events does not cause any event to be audited twice.
    """

    key = models.TextField(primary_key=True)
    state = models.JSONField()

    class Meta:
        db_table = "concord_queue_watch"
        default_permissions = ()

    def __str__(self) -> str:
        return self.key


class WatchedMessage(models.Model):
    """What the queue auditor remembers about a message to check its later events: its current
    lease, or that it was acked.
    """

    key = models.TextField()
    message = models.TextField()
    generation = models.IntegerField()
    """The value of the queue's event-loss counter (in `QueueWatch`) when this row was saved.

    That counter increases whenever events are lost. A row with an older value may be wrong, and is
    ignored.
    """
    acked = models.BooleanField()
    attempt = models.IntegerField()
    taker = models.TextField()
    until_us = models.BigIntegerField()
    at_us = models.BigIntegerField()
    """The time of the event that last changed this row, in microseconds since 1970."""

    class Meta:
        db_table = "concord_queue_watched"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(fields=("key", "message"), name="concord_queuewatched_once"),
        )

    def __str__(self) -> str:
        return f"{self.key} {self.message}"
