"""The state that RabbitMQ cannot keep: each message's attempts, last error and completion.

This state is saved in the project's DEFAULT store, together with the queues' options. A message's
`id` here is its `UnackedMessage.key`.

RabbitMQ's own delivery count is unusable: it includes deliveries whose handler never started, and
it resets when a message is republished. RabbitMQ also never confirms an ack. Concord therefore
counts each attempt here before the handler runs, and records each ack here. If RabbitMQ misses the
ack and redelivers the message, the consumer drops it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from secrets import token_hex
from typing import NamedTuple, Protocol

from coordination.exceptions import InvalidArgument
from coordination.queues.core import retry_rules
from coordination.queues.core.types import Declaration, SavedOptions, SettleAction, Settlement
from coordination.queues.stores.move_permits import PermitStore
from coordination.queues.stores.rabbitmq import topology

ANY_ATTEMPT = -1
"""In an `AttemptOutcome`: whichever attempt its `reserve` call has started."""
EARLY_SUFFIX = ".early"
ATTEMPTS_TTL_MS = 14 * 86_400_000
"""How long a message's attempt count is kept after its last attempt.

The record that a message was completed is kept for the time in the OP_ID_TTL setting instead.
Neither expires before the message's last retry delay has passed.
"""


class Disposition(StrEnum):
    """What to do with a message that RabbitMQ delivered."""

    STARTED = "begun"
    DONE = "done"
    """Drop the message, which was already completed. Either its ack was lost or it was published
    twice.
    """
    DEAD = "dead"
    """Dead-letter the message, which has used its last attempt."""
    DUPLICATE = "twin"
    """Drop the message: it was published twice, and the other copy is in flight."""
    EARLY = "early"
    """Delay the message again: a consumer scheduled its retry, but died before RabbitMQ confirmed
    the delayed copy.
    """
    LEASED = "held"
    """Do not deliver the message yet: its previous consumer lost the connection but still has the
    lease.
    """


class EarlierStart(StrEnum):
    """Whether Concord 0.7 has started a foreign message, whose body it did not record."""

    NONE = ""
    CONTINUED = "continued"
    """It left an attempt with this id unfinished, and the message has taken over that count."""
    POSSIBLE = "possible"
    """It may have completed this message, or another one with the same id."""


class DeliveredCopy(NamedTuple):
    """Identifies a message that RabbitMQ delivered. Retries republish a message under the same
    `id`, so `copy` tells the copies apart.
    """

    id: str
    copy: str
    """Tells this copy apart from other published copies of the same message. A copy that is
    republished for a delayed retry gets the value from `delayed_copy_id`.
    """
    earlier_id: str = ""
    """The `id` under which Concord 0.7 may have started the message."""


class AttemptStart(NamedTuple):
    """The decision for one delivered message: whether its handler may start, or the message must be
    dropped, delayed or dead-lettered.
    """

    disposition: Disposition
    attempts: int
    suspect: bool
    error: str
    reserved_by: str = ""
    """If the message arrived before its retry was due (`Disposition.EARLY`), the op id of its last
    attempt.
    """
    left_ms: int = 0
    """The time until the message's retry is due (for `Disposition.EARLY`), or until its previous
    consumer's lease expires (for `Disposition.LEASED`).
    """
    earlier: EarlierStart = EarlierStart.NONE


class AttemptOutcome(NamedTuple):
    """How one delivery attempt ended (ack, retry, dead-letter or release), as saved in
    `DeliveryState`.
    """

    id: str
    attempt: int
    reserved_by: str
    """The op id (idempotency key) of the `reserve` call that started this attempt."""
    action: SettleAction
    error: str = ""
    delay_ms: int = 0
    """The delay before a retry."""


def delayed_copy_id(attempt: int, reserved_by: str) -> str:
    """Return a unique id for the copy of a message that is republished to retry it after a delay.
    The id starts with the failed attempt's number and op id.
    """
    return f"{attempt}.{reserved_by}.{token_hex(4)}"


class MessageDelay(NamedTuple):
    """What a message is waiting for."""

    is_leased: bool
    attempts: int
    reserved_by: str
    due_ms: int
    """When its delay ends, by the store's clock, or 0 if it has none."""


def early_copy_id(delay: MessageDelay) -> str:
    """Return the id of a copy that overtakes the delayed one, and is accepted in its place."""
    return delayed_copy_id(delay.attempts, delay.reserved_by) + EARLY_SUFFIX


class AttemptRef(NamedTuple):
    """One delivery attempt of one message, as parsed from a receipt."""

    id: str
    number: int
    reserved_by: str
    """The op id (idempotency key) of the `reserve` call that started this attempt."""


def parse_receipt(receipt: str) -> AttemptRef:
    """Parse a receipt. Raises InvalidArgument if it is malformed."""
    _, _, rest = receipt.partition(".")
    reserved_by, _, id_ = rest.partition(".")
    return AttemptRef(id_, retry_rules.attempts_of(receipt), reserved_by)


def outcome_of(settlement: Settlement) -> AttemptOutcome:
    """Convert a consumer's ack, retry, dead-letter or release into the attempt result to save.

    Raises InvalidArgument if a retry's delay is too long for RabbitMQ.
    """
    id_, number, reserved_by = parse_receipt(settlement.receipt)
    delay_ms = 0
    if settlement.action in (SettleAction.RETRY, SettleAction.RELEASE) and settlement.delay_ms:
        if settlement.delay_ms > topology.DELAY_BUCKET_MS_MAX:
            raise InvalidArgument(
                f"delay must be at most {topology.DELAY_BUCKET_MS_MAX // 1000} seconds on RabbitMQ."
            )
        delay_ms = topology.delay_bucket_ms(settlement.delay_ms)
    return AttemptOutcome(id_, number, reserved_by, settlement.action, settlement.error, delay_ms)


class DeliveryState(PermitStore, Protocol):
    """Storage for the per-message state that RabbitMQ cannot keep: attempts, lease, last error and
    completion.

    Methods raise StoreUnavailable (not applied) or OutcomeUnknown, and can be retried with the same
    op id.
    """

    def declare(
        self, queue: Declaration, *, replace: bool, deadline_ms: int | None = None
    ) -> SavedOptions:
        """Save a queue's options if it has none yet or `replace` is true. Return the options now in
        effect.
        """

    def names(self) -> list[str]:
        """Return the sorted names of the declared queues."""

    def count_leased(self, queue: str) -> int:
        """Return the number of messages that any process has leased. This scans the store."""

    def count_returning(self, queue: str) -> int:
        """Return the number of messages whose redelivery is due. This scans the store."""

    def announce_removal(self, queue: str, *, deadline_ms: int, browses: bool = False) -> None:
        """Tell the auditor that messages are removed within `deadline_ms` without an attempt.

        With `browses`, they are only read and then requeued.
        """

    def may_be_browsed(self, queue: str) -> bool:
        """Return whether a reader may hold the queue's messages, and will requeue them."""

    def totals(self, queue: str) -> dict[str, int]:
        """Return the total numbers of dead letters (`died`) and of dropped `duplicates`."""

    def add_duplicates(self, queue: str, count: int, *, deadline_ms: int) -> None:
        """Add to the number of dropped duplicates. A repeated call counts again."""

    def first_digest(
        self, queue: str, op: str, content: str, result_ttl_ms: int, *, deadline_ms: int | None
    ) -> str:
        """Save `content`, the hash of a published batch, for the op id `op` unless one is saved.

        Return the saved hash. If it differs from `content`, the op id was reused for other
        messages.
        """

    def start_attempts(
        self,
        queue: str,
        messages: Sequence[DeliveredCopy],
        *,
        op: str,
        max_attempts: int,
        lease_ms: int,
        prefetch: int = 0,
        deadline_ms: int | None,
    ) -> list[AttemptStart]:
        """Count a delivery attempt for each message, and lease the message for `lease_ms`.

        Return one decision (`AttemptStart`) per message examined. The call stops early at a message
        whose previous lease expired, because that message may have crashed its consumer and must be
        processed alone. If that message has already had `max_attempts` attempts (0: no limit), the
        decision is to dead-letter it.
        """

    def extend(
        self,
        queue: str,
        attempts: Sequence[AttemptRef],
        *,
        lease_ms: int,
        deadline_ms: int | None,
    ) -> list[bool]:
        """Extend leases. Return one bool per attempt: False if it has already ended or the message
        has been delivered again.
        """

    def settle(
        self, queue: str, outcomes: Sequence[AttemptOutcome], *, op: str, deadline_ms: int | None
    ) -> list[bool]:
        """Record how each attempt ended. Return one bool per attempt: False if it had already ended
        or the message has been delivered again.
        """

    def in_flight(self, queue: str, ids: Sequence[str]) -> list[bool]:
        """Return whether each message is leased, even by a consumer that lost its connection."""

    def delays(self, queue: str, ids: Sequence[str]) -> dict[str, MessageDelay]:
        """Return what each message is waiting for."""

    def end_delays(self, queue: str, delays: Mapping[str, MessageDelay]) -> None:
        """Record that these delays have ended. A later delay of the same message stays."""

    def mark_done(self, queue: str, ids: Sequence[str], *, op: str, died: bool = False) -> None:
        """Mark messages as completed or moved to another queue, so redeliveries are dropped."""

    def done(self, queue: str, ids: Sequence[str]) -> set[str]:
        """Return those of the messages that are marked as completed or moved."""

    def reset_attempts(self, queue: str, ids: Sequence[str]) -> None:
        """Delete the saved delivery state of these messages, which resets their attempt counts."""

    def count_delayed(self, queue: str) -> int:
        """Return the number of messages that are waiting for a retry."""
