"""The value types that the queue API and the stores exchange."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from types import MappingProxyType
from typing import Any, NamedTuple

RESULT_TTL_MS = 20_000
"""How long a store keeps a call's result if the caller passed no op id (idempotency key).

Only Concord's own retries after a lost reply need that result, and they end much sooner.
"""

POSTPONE_MS = 1_000
"""The delay with which a consumer releases a message that cannot start yet."""

PRIORITY_MAX = 9
"""The highest message priority. The lowest, and the default, is 0."""
BATCH_MAX = 1_000
"""The maximum number of messages in one store call.

The store runs a call atomically, so a larger batch would block other calls for too long.
"""
BATCH_BYTES_MAX = 16 * 1024 * 1024
"""The maximum total size of the messages in one publish call. Every store can accept this much
within its deadline.
"""


class Capability(StrEnum):
    """An optional feature of a queue store."""

    PRIORITY = "priority"
    DELAY = "delay"
    """The `delay` and `eta` options of `publish`."""
    GROUPS = "groups"
    DEDUP = "dedup_id"
    EXPIRY = "expires"
    MAX_LENGTH = "max_length"
    EXTEND = "extend"
    PEEK = "peek"
    MOVE = "move"
    PICK = "pick"
    """Moving or deleting a single message by id."""
    REPEATABLE_STEPS = "sweep a frozen set of"
    """Retrying one batch of a bulk move, redrive or purge is safe at any time: it never affects
    messages that were published after the operation started.
    """
    PAUSE = "pause"
    PORTABLE_RECEIPTS = "receipts in another process"
    """Any process can ack or nack with a receipt, not only the one that reserved the message."""
    REJECTS_STALE_RECEIPTS = "refusing a stale receipt"
    """The store reports an ack or nack whose receipt (delivery handle) is no longer valid."""
    JOINS_TRANSACTION = "publishing as part of the caller's database transaction"
    """`publish` inside `atomic()` on the store's own database is undone by a rollback."""


ALL_CAPABILITIES = frozenset(Capability)


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedOptions:
    """A queue's options as its store holds them. The keys are field names of `Declaration`."""

    values: Mapping[str, Any] = field(default_factory=dict)
    """The values from the first use or `redeclare()`."""
    is_set: Mapping[str, bool] = field(default_factory=dict)
    """Whether each value was chosen or is only a default."""
    consumer: Mapping[str, Any] | None = None
    """The options in the code of the consumer that started last, or None if none had any."""
    ever_in_code: tuple[str, ...] = ()
    """The options that any version of the consumer has named."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """The options that apply to a queue.

    Its field names are a stored format.
    """

    name: str
    visibility_ms: int
    """The length of a reserved message's lease."""
    max_attempts: int
    """The number of failed attempts after which a message is dead-lettered."""
    dead_letter: str | None
    """The name of the dead-letter queue. With None, failed messages are retried forever."""
    max_length: int | None
    """The maximum number of messages in any state, or None for no limit."""
    backoff_ms: int = 1_000
    """The retry delay after the first failed attempt. It doubles with each further one."""
    backoff_max_ms: int = 600_000
    """The longest retry delay."""
    saved: SavedOptions = field(default_factory=SavedOptions, compare=False, repr=False)
    """Internal: the store's record, from which these options were derived."""
    returns_expired: bool = field(default=False, compare=False, repr=False)
    """Internal: whether `reserve` returns a message whose last lease expired, as a suspect."""


class OutgoingMessage(NamedTuple):
    """A validated message that is ready to be sent to a store. It is a tuple for speed.

    Do not rename the fields: their names are stored in outbox rows and transaction arguments, and
    are part of the hash that identifies a batch of messages.
    """

    id: str
    """The message id, which the publisher generates. It contains no space or newline."""
    body: str
    """The message's body, encoded as a single line of JSON."""
    headers: str
    """The message's headers, encoded as a JSON object on a single line."""
    priority: int = 0
    delay_ms: int = 0
    """How long after publication, by the store's clock, the message becomes ready."""
    due_us: int = 0
    """The time on the store's clock at which the message becomes ready; 0 for immediately."""
    expires_ms: int = 0
    """How long after publication, by the store's clock, the message expires; 0 for never."""
    group: str = ""
    """Messages of one group are delivered one at a time, in order. Empty for no group."""
    dedup: str = ""
    """The deduplication id, or empty for none. A later message with the same id within
    `DEDUP_WINDOW` is dropped.
    """


class PublishResult(NamedTuple):
    """The result of publishing one message."""

    id: str
    """The message's id, or the id of the earlier message that it duplicates."""
    duplicate: bool = False


class ReservedMessage(NamedTuple):
    """A reserved message, as its store returns it. It is a tuple for speed."""

    id: str
    receipt: str
    """The token needed to ack or nack this delivery.

    It consists of the attempt number, a dot, and text whose format depends on the store.
    """
    attempts: int
    """The number of this attempt, starting at 1."""
    body: str | bytes
    """The message's body. It is JSON, unless a program other than Concord published the message."""
    headers: str
    """The message's headers, encoded as a JSON object."""
    published_us: int
    priority: int = 0
    group: str = ""
    expires_us: int = 0
    """When the message expires; 0 for never."""
    suspect: bool = False
    """Whether the previous lease expired, which means that the message may have crashed its
    consumer.
    """
    source: str = ""
    """For a dead letter, the queue in which it failed."""
    error: str = ""
    """The error of the previous attempt."""
    key: str = ""
    """The message's identity, if that is not `id`, which another program may use twice."""
    may_have_committed: bool = False
    """Whether Concord 0.7 may have handled the message, and knew it only by `id`."""
    original_key: str = ""
    """The identity of the original, if this may be Concord 0.7's copy of a foreign message."""


class ReserveResult(NamedTuple):
    """The messages that a store's `reserve` call leased, and when to poll the queue again."""

    messages: list[ReservedMessage]
    poll_after_ms: int
    """The milliseconds until the consumer should poll again.

    That is when the next delay or lease ends, because the store sends no notification for a message
    that becomes available that way.

    If `messages` is empty, 0 means that the store must first delete more expired messages, and the
    caller should try again at once.
    """


class SettleAction(StrEnum):
    """What a consumer tells the store to do with a message that it reserved."""

    ACK = "ack"
    """Delete the message, which was processed."""
    RETRY = "retry"
    """Count the attempt, and make the message ready again after a delay."""
    DEAD = "dead"
    """Dead-letter the message. Without a dead-letter queue, retry it later."""
    RELEASE = "release"
    """Put an unprocessed message back, without counting the attempt. A suspect stays one."""


class Settlement(NamedTuple):
    """A consumer's instruction to ack, retry, dead-letter or release one reserved message."""

    receipt: str
    action: SettleAction
    delay_ms: int = 0
    """The delay before the message is retried, in milliseconds.

    Used for RETRY and RELEASE, and for DEAD if the queue has no dead-letter queue.
    """
    error: str = ""
    """The error text to save with the message, at most `ERROR_LENGTH_MAX` characters."""
    is_refusal: bool = False
    """Whether the handler has rejected the message on purpose. Stores ignore this."""


class MessageState(StrEnum):
    """The state of a message in a queue."""

    READY = "ready"
    DELAYED = "delayed"
    IN_FLIGHT = "in_flight"


class BulkStepResult(NamedTuple):
    """The result of one batch of a bulk move, redrive or purge of a queue's messages."""

    done: int
    """The number of messages moved or deleted."""
    cursor: str | None
    """The store's cursor for the next step, or None when the operation is complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeekedMessage:
    """A message that `peek` returned without reserving it."""

    id: str
    state: MessageState
    body: Any
    headers: Mapping[str, Any]
    attempts: int
    priority: int
    group: str | None
    published_at: datetime
    at: datetime | None = None
    """When a delayed message becomes ready, or when the lease of an in-flight message expires."""
    expires_at: datetime | None = None
    source: str | None = None
    """For a dead letter, the queue in which it failed."""
    error: str | None = None


class ScannedMessage(NamedTuple):
    """A message without its body, as a store's `scan` lists it. It is a tuple for speed."""

    seq: int
    """The message's sequence number, which ascends in order of arrival in the queue.

    A message that leaves the queue and returns gets a new one. RabbitMQ has no such numbers, so
    there it is an unordered hash with the same property.
    """
    id: str
    in_flight: bool
    published_us: int
    source: str
    """For a dead letter, the queue in which it failed."""
    error: str
    """The error as it is stored, which may be encrypted."""


MessageKey = tuple[int, str]
"""The `seq` and `id` of a `ScannedMessage`, which identify one stay of a message in a queue."""
READ_PAGE_SIZE = 500
"""The number of messages that one request reads with their bodies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueTotals:
    """Cumulative message counts since the queue was first used.

    ``published + moved_in + redriven = acked + dead + expired + purged + moved_out + held``, where
    `held` is the number of messages in the queue. In a dead-letter queue, arriving dead letters
    count as `moved_in` and redriven ones as `moved_out`.
    """

    published: int = 0
    """Messages published, not counting retried calls and dropped duplicates."""
    acked: int = 0
    dead: int = 0
    expired: int = 0
    purged: int = 0
    moved_in: int = 0
    moved_out: int = 0
    redriven: int = 0
    delivered: int = 0
    """Deliveries, including repeated ones."""
    lapsed: int = 0
    """Deliveries whose lease expired without an ack, nack or reject."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStats:
    """The statistics of a queue at one instant of its store's clock."""

    name: str
    store: str
    at: datetime
    ready: int
    """Messages that are due and not reserved, including the `grouped` ones."""
    delayed: int
    in_flight: int
    dead: int
    """Messages in the dead-letter queue, including those of other queues that share it."""
    grouped: int = 0
    """How many of the `ready` messages are waiting for an earlier message of their group."""
    oldest_age: float | None = None
    """The age in seconds of the oldest ready message, or None if there is none."""
    publishing_paused: bool = False
    consuming_paused: bool = False
    totals: QueueTotals | None = None
    """The queue's cumulative counts (published, acked and so on), or None if the store keeps
    none.
    """
    declaration: Declaration | None = None
    extra: Mapping[str, Any] = field(default_factory=lambda: MappingProxyType({}))
    """Statistics specific to the store's technology."""

    @property
    def held(self) -> int:
        """The number of messages in the queue, in any state."""
        return self.ready + self.delayed + self.in_flight
