"""Decides what becomes of the messages that have left a queue without starting."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Final, NamedTuple

from coordination.celery_outbox.core import loss_rules
from coordination.celery_outbox.core.loss_rules import LEASE_US, NEVER, QueueWorker
from coordination.celery_outbox.core.states import RESENDS_MAX

PURGE_SIZE: Final = 100
"""More unexplained losses than this, at once in one queue, are taken for a purge."""
PURGE_WAIT_US: Final = 2 * LEASE_US
"""How long a loss waits for the second check of others, with which it would be a purge."""


class GoneMessage(NamedTuple):
    """A sent message that seems to be neither in its queue nor with a worker."""

    id: str
    is_suspect: bool
    due_us: int
    sent_us: int
    eta_us: int
    expires_us: int
    losses: int
    has_payload: bool
    precedes_purge: bool


class MessageFate(Enum):
    """What one check does to a message."""

    WAIT = auto()
    SUSPECT = auto()
    RESEND = auto()
    HOLD = auto()
    GIVE_UP = auto()
    EXPIRE = auto()
    HAND_OVER = auto()


@dataclass(frozen=True, kw_only=True)
class QueueEvidence:
    """What could explain that messages have left a queue."""

    workers: Sequence[QueueWorker]
    now_us: int
    loss_us: int
    """The broker may have lost any message that was sent before this time."""

    @cached_property
    def is_served(self) -> bool:
        """Whether a claiming worker would receive a message that is sent now."""
        return loss_rules.is_served(self.workers, now_us=self.now_us)

    @cached_property
    def crash_us(self) -> int:
        """A dead worker may have taken a message that was sent before this time."""
        return loss_rules.last_crash_us(self.workers, now_us=self.now_us)

    @cached_property
    def _claims_us(self) -> tuple[int, int]:
        return loss_rules.unclaimed_until_us(self.workers), loss_rules.first_claim_us(self.workers)

    def explains(self, message: GoneMessage) -> bool:
        """Return whether a failure can account for any number of such messages."""
        # No prefetch limit applies to messages with an ETA.
        is_with_dead_worker = bool(message.eta_us) and message.sent_us < self.crash_us
        return is_with_dead_worker or message.sent_us < self.loss_us

    def may_have_run(self, message: GoneMessage) -> bool:
        """Return whether the message has probably reached a worker that keeps no record."""
        unclaimed_until_us, first_claim_us = self._claims_us
        if message.sent_us < unclaimed_until_us or first_claim_us == NEVER:
            return True
        # It has waited for the first claiming worker, unless one without Concord came before.
        return max(self.loss_us, self.crash_us) <= message.sent_us < first_claim_us


class QueueVerdict(NamedTuple):
    """The outcome of one check of a queue."""

    fates: dict[str, MessageFate]
    purge_us: int
    """The time before which a purge has happened that this check has found, or 0."""


def decide_fates(
    messages: Sequence[GoneMessage],
    evidence: QueueEvidence,
    *,
    now_us: int,
    count_unidentified: Callable[[], int],
) -> QueueVerdict:
    """Decide about a queue's messages. Each is a suspect for one lease first.

    Args:
        now_us: the time of the messages' database.
        count_unidentified: returns how many messages in the queue belong to no other row.
    """
    fates = {message.id: _fate_alone(message, evidence, now_us) for message in messages}
    unexplained = [message for message in messages if fates[message.id] is None]
    confirmed = [message for message in unexplained if _is_confirmed(message, now_us)]
    shared, purge_us = MessageFate.WAIT, 0
    if confirmed:
        sent_us = min(message.sent_us for message in unexplained)
        first_due_us = min(message.due_us for message in confirmed)
        limit = PURGE_SIZE + loss_rules.unseen_prefetch(
            evidence.workers, sent_us=sent_us, now_us=evidence.now_us
        )
        may_become_purge = len(unexplained) > limit and now_us < first_due_us + PURGE_WAIT_US
        if len(confirmed) <= limit:
            shared = MessageFate.WAIT if may_become_purge else MessageFate.RESEND
        # A worker returns its messages to the queue at a shutdown, and those seem overtaken.
        elif len(confirmed) > limit + count_unidentified():
            shared, purge_us = MessageFate.HOLD, first_due_us - LEASE_US
    final = {each.id: _apply(fates[each.id] or shared, each, evidence, now_us) for each in messages}
    return QueueVerdict(final, purge_us)


def _is_confirmed(message: GoneMessage, now_us: int) -> bool:
    return message.is_suspect and message.due_us <= now_us


def _fate_alone(message: GoneMessage, evidence: QueueEvidence, now_us: int) -> MessageFate | None:
    """Return a message's fate, or None if that depends on how many others have vanished."""
    if 0 < message.expires_us <= now_us:
        return MessageFate.EXPIRE
    if evidence.may_have_run(message):
        # Only an operator can tell whether it ran before the broker lost its data.
        is_in_doubt = message.sent_us < evidence.loss_us and not message.eta_us
        return MessageFate.GIVE_UP if is_in_doubt else MessageFate.HAND_OVER
    if evidence.explains(message):
        return MessageFate.RESEND
    return MessageFate.HOLD if message.precedes_purge else None


def _apply(
    fate: MessageFate, message: GoneMessage, evidence: QueueEvidence, now_us: int
) -> MessageFate:
    """Return what this check does to a message that has that fate."""
    if not _is_confirmed(message, now_us):
        return MessageFate.WAIT if message.is_suspect else MessageFate.SUSPECT
    if fate is not MessageFate.RESEND:
        return fate
    if message.losses >= RESENDS_MAX or not message.has_payload:
        return MessageFate.GIVE_UP
    return fate if evidence.is_served else MessageFate.WAIT
