"""The events that lead from one state of a message's row to another.

Every statement that changes a row takes its states from this table, through `row_sql`.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from coordination.celery_outbox.core.states import (
    AWAITING_OPERATOR,
    DISCARDABLE,
    ENDED,
    UNFINISHED,
    CeleryState,
)


class MessageEvent(Enum):
    """A reason to write a message's row."""

    SAVE = auto()
    WITHDRAW = auto()
    """The caller sends the message without a row, as when its transaction waits for the result."""
    LEASE = auto()
    """A sender takes the row, postpones it, or notes that its message may have arrived."""
    PUBLISH = auto()
    PUBLISH_UNFOLLOWED = auto()
    """The message names no row, so it runs whatever has happened to its row."""

    ADOPT = auto()
    """A worker has received a message whose row is missing."""
    CLAIM = auto()
    CLAIM_LOST = auto()
    """Only if the task has never started, may run again, or was given up as vanished."""
    CLAIM_DROPPED = auto()
    """Only if it was the sweeper that took the message for purged or dropped."""
    CLAIM_REDELIVERED = auto()
    """Only for the very copy of an `acks_late` task that the broker repeats."""
    RENEW_WAIT = auto()
    RENEW_RUN = auto()
    SEE = auto()
    """A worker has the message, which a purge has therefore missed."""
    END_HOLD = auto()
    """The message is no longer with the worker in which it has waited."""
    RELEASE = auto()
    """The claimed task has not started after all."""
    FENCE = auto()
    """A claim that was given up must not be applied when it arrives late."""
    REQUEUE = auto()
    END_RUN = auto()
    END_LAST_RUN = auto()
    """The run that was claimed last corrects what was recorded while it was at work."""
    END_KILLED = auto()
    DROP = auto()
    """Celery has dropped the message without starting it."""
    RECEIVE_UNGATED = auto()
    """The task's own `Strategy` has taken the message, and will start it without a claim."""
    REVOKE = auto()

    SUSPECT_RUN = auto()
    RERUN = auto()
    """Also by a worker whose `@once` task has lost its process or its database."""
    LOSE_RUN = auto()
    SUSPECT = auto()
    RESEND = auto()
    HOLD = auto()
    HOLD_UNCONFIRMED = auto()
    HOLD_REFUSED = auto()
    GIVE_UP = auto()
    EXPIRE = auto()
    HAND_OVER = auto()
    CONFIRM_DROP = auto()
    """A purge or a limit of its queue has removed the message."""
    HOLD_FOREIGN = auto()
    """No sweeper watches the broker for which the row was made."""
    REPORT_DISCARD = auto()
    """Celery learns that an operator has discarded the task."""
    PRUNE = auto()
    """While a copy of the message may still arrive, the row only loses its arguments and error."""

    SEND_AGAIN = auto()
    SUPERSEDE = auto()
    """A failed task is sent again, with a new row."""
    DISCARD = auto()
    DISMISS = auto()
    """A failed task is discarded."""


class MessageTransition(NamedTuple):
    """An event's effect. In a state that is not among `sources`, the event changes nothing."""

    sources: frozenset[CeleryState]
    """Empty if the event inserts the row."""
    targets: frozenset[CeleryState]
    """Empty if the event deletes the row."""


def _move(sources: Iterable[CeleryState], *targets: CeleryState) -> MessageTransition:
    return MessageTransition(frozenset(sources), frozenset(targets))


_SAVED: Final = CeleryState.SAVED
_SENT: Final = CeleryState.SENT
_RUNNING: Final = CeleryState.RUNNING
_LOST: Final = CeleryState.LOST
_HELD: Final = CeleryState.HELD
_FAILED: Final = CeleryState.FAILED
_RETRIED: Final = CeleryState.RETRIED
_REVOKED: Final = CeleryState.REVOKED
_EXPIRED: Final = CeleryState.EXPIRED
_DISCARDED: Final = CeleryState.DISCARDED
_HANDED_OVER: Final = CeleryState.HANDED_OVER
_RUN_ENDINGS: Final = (
    CeleryState.SUCCEEDED,
    _FAILED,
    _RETRIED,
    CeleryState.POSTPONED,
    CeleryState.IGNORED,
)

TRANSITIONS: Final[Mapping[MessageEvent, MessageTransition]] = {
    # A sender: the caller or the sweeper.
    MessageEvent.SAVE: _move([], _SAVED),
    MessageEvent.WITHDRAW: _move([_SAVED]),
    MessageEvent.LEASE: _move([_SAVED], _SAVED),
    MessageEvent.PUBLISH: _move([_SAVED], _SENT),
    MessageEvent.PUBLISH_UNFOLLOWED: _move(
        [_SAVED, _REVOKED, _DISCARDED, _HANDED_OVER], _HANDED_OVER
    ),
    # A worker.
    MessageEvent.ADOPT: _move([], _HANDED_OVER),
    MessageEvent.CLAIM: _move([_SAVED, _SENT, _HELD, _EXPIRED, _HANDED_OVER], _RUNNING),
    MessageEvent.CLAIM_DROPPED: _move([_DISCARDED], _RUNNING),
    MessageEvent.CLAIM_LOST: _move([_LOST], _RUNNING),
    MessageEvent.CLAIM_REDELIVERED: _move([_RUNNING, _FAILED], _RUNNING),
    # A row is also held or lost if its worker was only cut off from the database for a while.
    MessageEvent.RENEW_WAIT: _move([_SENT, _HELD], _SENT),
    MessageEvent.RENEW_RUN: _move([_RUNNING, _LOST], _RUNNING),
    MessageEvent.SEE: _move([_SENT], _SENT),
    MessageEvent.END_HOLD: _move([_SENT], _SENT),
    MessageEvent.RELEASE: _move([_RUNNING], _SENT),
    MessageEvent.FENCE: _move([_SENT], _SENT),
    MessageEvent.REQUEUE: _move([_RUNNING], _SENT),
    MessageEvent.END_RUN: _move(UNFINISHED + AWAITING_OPERATOR, *_RUN_ENDINGS),
    MessageEvent.END_LAST_RUN: _move([*_RUN_ENDINGS, _REVOKED, _DISCARDED], *_RUN_ENDINGS),
    MessageEvent.END_KILLED: _move(
        [_RUNNING], _LOST, CeleryState.SUCCEEDED, _FAILED, _RETRIED, _REVOKED
    ),
    MessageEvent.DROP: _move(DISCARDABLE, _LOST, _FAILED, _REVOKED, _EXPIRED),
    MessageEvent.RECEIVE_UNGATED: _move(DISCARDABLE, _HANDED_OVER),
    MessageEvent.REVOKE: _move([_SAVED, _SENT, _HELD], _REVOKED),
    # The sweeper.
    MessageEvent.SUSPECT_RUN: _move([_RUNNING], _RUNNING),
    MessageEvent.RERUN: _move([_RUNNING], _SAVED),
    MessageEvent.LOSE_RUN: _move([_RUNNING], _LOST),
    MessageEvent.SUSPECT: _move([_SENT], _SENT),
    MessageEvent.RESEND: _move([_SENT], _SAVED),
    MessageEvent.HOLD: _move([_SENT], _HELD),
    MessageEvent.HOLD_UNCONFIRMED: _move([_SAVED], _HELD),
    MessageEvent.HOLD_REFUSED: _move([_SAVED], _HELD),
    MessageEvent.GIVE_UP: _move([_SENT], _LOST),
    MessageEvent.EXPIRE: _move([_SENT], _EXPIRED),
    MessageEvent.HAND_OVER: _move([_SENT], _HANDED_OVER),
    MessageEvent.CONFIRM_DROP: _move([_SENT], _DISCARDED),
    MessageEvent.HOLD_FOREIGN: _move([_SAVED, _SENT], _HELD),
    MessageEvent.REPORT_DISCARD: _move([_DISCARDED], _DISCARDED),
    MessageEvent.PRUNE: _move(ENDED),
    # An operator.
    MessageEvent.SEND_AGAIN: _move(AWAITING_OPERATOR, _SAVED),
    MessageEvent.SUPERSEDE: _move([_FAILED], _RETRIED),
    MessageEvent.DISCARD: _move(DISCARDABLE, _DISCARDED),
    MessageEvent.DISMISS: _move([_FAILED], _DISCARDED),
}


def sources(event: MessageEvent) -> list[CeleryState]:
    """Return the states in which an event applies, in a fixed order."""
    return [state for state in CeleryState if state in TRANSITIONS[event].sources]


def target(event: MessageEvent, chosen: CeleryState | None = None) -> CeleryState:
    """Return the state to which an event leads. One with several targets needs `chosen`."""
    targets = TRANSITIONS[event].targets
    if chosen is None:
        (chosen,) = targets
    if chosen not in targets:
        raise ValueError(f"The event {event.name} cannot lead to the state {chosen!r}.")
    return chosen
