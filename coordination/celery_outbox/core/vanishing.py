"""Decides what becomes of the messages that have left a queue without starting.

A message is sent again only if evidence from after its last send accounts for all that have
vanished with it. The reference has the table that `decide_fates` implements.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Final, NamedTuple

from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import LEASE_US, NEVER, QueueWorker
from coordination.celery_outbox.core.reasons import SweepReason
from coordination.celery_outbox.core.states import RESENDS_MAX

DOUBT_SIZE: Final = 100
"""How many messages of a queue an eviction accounts for, or a broker that shows nothing."""
MARK_DELAY_US: Final = 2_000_000
"""How long after its publish a message may be dated."""
GROUP_WAIT_US: Final = 2 * LEASE_US
"""How long a message waits for the second check of others, with which it would be held."""


class GoneMessage(NamedTuple):
    """A sent message that seems to be neither in its queue nor with a worker."""

    id: str
    is_suspect: bool
    created_us: int
    sent_us: int
    seen_us: int
    due_us: int
    eta_us: int
    expires_us: int
    losses: int
    has_payload: bool
    is_returned: bool
    """Whether a worker has undone a claim since the last send."""

    def precedes(self, time_us: int) -> bool:
        """Return whether it may have been published before a time."""
        return self.created_us < time_us and self.sent_us < time_us + MARK_DELAY_US


class MessageFate(Enum):
    """What one check does to a message."""

    WAIT = auto()
    SUSPECT = auto()
    RESEND = auto()
    HOLD = auto()
    GIVE_UP = auto()
    EXPIRE = auto()
    HAND_OVER = auto()
    DISCARD = auto()


class MessageVerdict(NamedTuple):
    """A fate, and the reason that the task's page gives for it."""

    fate: MessageFate
    reason: SweepReason | None = None


_WAIT: Final = MessageVerdict(MessageFate.WAIT)


class BrokerEvidence(NamedTuple):
    """What a broker has shown of its losses. A time is 0 if there was none."""

    loss_us: int = 0
    """It may have lost any message that was sent before this time."""
    eviction_us: int = 0
    """It has evicted keys until this time."""
    is_hidden: bool = False
    """Whether it can lose messages without a sign."""
    since_us: int = 0
    """A loss before this time has left no sign, because no sweeper had marked the broker."""


@dataclass(frozen=True, kw_only=True)
class QueueEvidence:
    """What could explain that messages have left a queue."""

    workers: Sequence[QueueWorker]
    now_us: int
    broker: BrokerEvidence
    purge_us: int = 0
    """When Celery last purged the queue."""
    held_us: int = 0
    """When a message that had vanished from the queue was last held."""
    has_limit: bool = False
    """Whether the app has told the broker to drop messages."""
    is_pushed: bool = False
    """Whether the broker delivers to a worker that does not ask, until its connection times out."""

    @cached_property
    def is_served(self) -> bool:
        """Whether a claiming worker would receive a message that is sent now."""
        return loss_rules.is_served(self.workers, now_us=self.now_us)

    @cached_property
    def has_worker(self) -> bool:
        """Whether a claiming worker is alive."""
        return loss_rules.has_worker(self.workers, now_us=self.now_us)

    @cached_property
    def crash_us(self) -> int:
        """A dead worker may have taken a message that was sent before this time."""
        return loss_rules.last_crash_us(self.workers, now_us=self.now_us)

    @cached_property
    def outage_us(self) -> int:
        """Until this time, a worker without its database has left messages waiting."""
        return loss_rules.last_outage_us(self.workers)

    @cached_property
    def unreported(self) -> int:
        """How many messages live workers may have without saying so."""
        return 2 * loss_rules.unreported_prefetch(self.workers, now_us=self.now_us)

    @cached_property
    def _claims_us(self) -> tuple[int, int]:
        return loss_rules.unclaimed_until_us(self.workers), loss_rules.first_claim_us(self.workers)

    def is_purged(self, message: GoneMessage) -> bool:
        """Return whether a purge has found the message in the queue, rather than in a worker."""
        return message.precedes(self.purge_us) and message.seen_us < self.purge_us

    def may_have_run(self, message: GoneMessage) -> bool:
        """Return whether the message has probably reached a worker that keeps no record."""
        unclaimed_until_us, first_claim_us = self._claims_us
        if message.sent_us < unclaimed_until_us or first_claim_us == NEVER:
            return True
        # It has waited for the first claiming worker, unless one without Concord came before.
        may_be_lost = message.precedes(max(self.broker.loss_us, self.broker.since_us))
        may_have_failed = may_be_lost or message.sent_us < self.crash_us
        return message.sent_us < first_claim_us and not may_have_failed

    def allowances(self, message: GoneMessage) -> dict[SweepReason, int]:
        """Return how many vanished messages, with this one among them, each failure explains."""
        found = {}
        sent_us = message.sent_us - (loss_rules.LINGER_US if self.is_pushed else 0)
        if prefetch := loss_rules.dead_prefetch(self.workers, sent_us=sent_us, now_us=self.now_us):
            # Each process of a pool can have one more, which is acknowledged but not yet claimed.
            found[SweepReason.WORKER_DIED] = 2 * prefetch
        if not message.losses and self.broker.is_hidden:
            found[SweepReason.BROKER_HIDDEN] = DOUBT_SIZE
        elif not message.losses and message.precedes(self.broker.eviction_us):
            found[SweepReason.EVICTED] = DOUBT_SIZE
        return found


class _GroupSize(NamedTuple):
    """The messages of a queue that only counted evidence can explain."""

    suspected: int
    confirmed: int


def decide_fates(
    messages: Sequence[GoneMessage], evidence: QueueEvidence, *, now_us: int
) -> dict[str, MessageVerdict]:
    """Decide about a queue's messages. Each is a suspect for one lease first.

    Args:
        now_us: the time of the messages' database.
    """
    alone = {message.id: _decide_alone(message, evidence, now_us) for message in messages}
    group = [message for message in messages if alone[message.id] is None]
    size = _GroupSize(len(group), sum(_is_confirmed(message, now_us) for message in group))
    verdicts = {}
    for message in messages:
        if not _is_confirmed(message, now_us):
            verdict = _WAIT if message.is_suspect else MessageVerdict(MessageFate.SUSPECT)
        else:
            verdict = alone[message.id] or _decide_in_group(message, evidence, size, now_us)
        verdicts[message.id] = _limit_resend(verdict, message, evidence)
    return verdicts


def _is_confirmed(message: GoneMessage, now_us: int) -> bool:
    return message.is_suspect and message.due_us <= now_us


def _decide_alone(
    message: GoneMessage, evidence: QueueEvidence, now_us: int
) -> MessageVerdict | None:
    """Return a message's verdict, or None if that depends on how many others have vanished."""
    follows_loss = message.precedes(evidence.broker.loss_us)
    if 0 < message.expires_us <= now_us:
        verdict = MessageVerdict(MessageFate.EXPIRE)
    elif evidence.is_purged(message):
        verdict = MessageVerdict(MessageFate.DISCARD, SweepReason.PURGED)
    elif evidence.may_have_run(message):
        # Only an operator can tell whether it ran, or was lost or dropped as a second copy.
        is_in_doubt = (follows_loss and not message.eta_us) or message.is_returned
        verdict = MessageVerdict(MessageFate.GIVE_UP if is_in_doubt else MessageFate.HAND_OVER)
    elif follows_loss:
        verdict = MessageVerdict(MessageFate.RESEND, SweepReason.DATA_LOST)
    elif message.is_returned or message.precedes(evidence.outage_us):
        verdict = MessageVerdict(MessageFate.RESEND, SweepReason.RETURNED)
    elif evidence.has_limit and not message.losses:
        # Only RabbitMQ has limits, and it returns a dead worker's messages by itself. But a burst
        # of resends can exceed a limit that the site's own sends would have kept to.
        verdict = MessageVerdict(MessageFate.DISCARD, SweepReason.QUEUE_LIMIT)
    elif message.eta_us and message.sent_us < evidence.crash_us:
        # No prefetch limit applies to messages with an ETA.
        verdict = MessageVerdict(MessageFate.RESEND, SweepReason.WORKER_DIED)
    else:
        verdict = None
    return verdict


def _decide_in_group(
    message: GoneMessage, evidence: QueueEvidence, size: _GroupSize, now_us: int
) -> MessageVerdict:
    allowances = evidence.allowances(message)
    is_void = message.sent_us < evidence.held_us  # something else has been taking messages
    explained = 0 if is_void else sum(allowances.values())
    limit = explained + evidence.unreported
    if size.confirmed > limit:
        reason = SweepReason.TOO_MANY if allowances else SweepReason.NO_EVIDENCE
        return MessageVerdict(MessageFate.HOLD, reason)
    may_exceed = size.suspected > limit and now_us < message.due_us + GROUP_WAIT_US
    if may_exceed or not explained:
        return _WAIT
    return MessageVerdict(MessageFate.RESEND, next(iter(allowances)))


def _limit_resend(
    verdict: MessageVerdict, message: GoneMessage, evidence: QueueEvidence
) -> MessageVerdict:
    if verdict.fate is not MessageFate.RESEND:
        return verdict
    if message.losses >= RESENDS_MAX or not message.has_payload:
        return MessageVerdict(MessageFate.GIVE_UP)
    return verdict if evidence.has_worker else _WAIT
