"""Decides how a sender publishes a message, and what it writes to the row before and after."""

from enum import Enum, auto
from typing import NamedTuple

from coordination.celery_outbox.core.second_copies import SecondCopy


class SentRecord(Enum):
    """When the sender records that the broker has confirmed a message."""

    AT_ONCE = auto()
    AFTER_BATCH = auto()
    DEFERRED = auto()
    """A background thread records it, together with other callers' messages."""


class UnconfirmedRecord(Enum):
    """What the sender records if a message may have arrived."""

    NOTHING = auto()
    """The row was marked before the publish."""
    COPY = auto()
    """One more copy, after which the message is sent again."""
    DOUBT = auto()
    """That the sweeper must decide whether to send it again."""


class PublishPlan(NamedTuple):
    """The steps of one publish."""

    pings_first: bool
    """So that neither an outage nor a probe's short deadline leaves the message unconfirmed."""
    marks_first: bool
    """Whether the row must say before the publish that the message may arrive."""
    may_repeat: bool
    """Whether the publish is repeated at once if its connection breaks."""
    if_confirmed: SentRecord
    if_unconfirmed: UnconfirmedRecord


def plan(
    second_copy: SecondCopy, *, marks_redeliveries: bool, is_probe: bool, may_defer: bool
) -> PublishPlan:
    """Return the plan of a publish.

    Args:
        second_copy: what would become of a second copy of the message.
        marks_redeliveries: whether a worker can tell a second copy from the broker's redelivery.
            If it cannot, only the sweeper repeats a publish.
        is_probe: whether the broker has only a short time for its first reply.
        may_defer: whether this is a first publish, which may be recorded later.
    """
    match second_copy:
        case SecondCopy.DROPPED:
            return PublishPlan(
                pings_first=is_probe and not marks_redeliveries,
                marks_first=False,
                may_repeat=marks_redeliveries,
                if_confirmed=SentRecord.DEFERRED if may_defer else SentRecord.AFTER_BATCH,
                if_unconfirmed=UnconfirmedRecord.COPY,
            )
        case SecondCopy.PROBABLY_DROPPED:
            return PublishPlan(
                pings_first=is_probe,
                marks_first=False,
                may_repeat=False,
                if_confirmed=SentRecord.AFTER_BATCH,
                if_unconfirmed=UnconfirmedRecord.DOUBT,
            )
        case SecondCopy.MAY_RUN:
            return PublishPlan(
                pings_first=True,
                marks_first=True,
                may_repeat=False,
                if_confirmed=SentRecord.AT_ONCE,
                if_unconfirmed=UnconfirmedRecord.NOTHING,
            )
