"""Decides whether a handler's exception uses an attempt, and how long its message waits if not.

The same error can be an outage or the handler's own mistake, such as an idle transaction that the
server has ended. A free repeat therefore needs a probe that confirms the outage.

A message that must not run again fails instead. The other messages of its function are then held
back until the server works, or the outage would fail them one after another.
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, Literal, NamedTuple

from coordination.queues.core.types import POSTPONE_MS

DELAY_MS_MIN: Final = 50
"""The shortest postponement. A handler that always postpones must not spin."""
DELAY_MS_MAX: Final = 30_000
BACKLOG_SPACING_MS: Final = 50
"""A large backlog waits longer, or its deliveries would starve messages of a lower priority."""
BACKLOG_DELAY_MS_MAX: Final = 600_000
FREE_OUTAGES: Final = 5
"""A message that meets more separate outages may cause them, as by exhausting a server's memory."""


class ServerRef(NamedTuple):
    """An entry of `DATABASES`, `STORES` or `CACHES`."""

    kind: Literal["database", "store", "cache"]
    alias: str

    def __str__(self) -> str:
        return f"{self.kind} {self.alias!r}"


@dataclass(frozen=True, slots=True, kw_only=True)
class OutageRecord:
    """What a consumer remembers about a message that has met an outage."""

    reason: str = ""
    server: ServerRef | None = None
    """The server that must work again before the handler is called."""
    is_full: bool = False
    """Whether only a trial write can show that."""
    delay_ms: int = 0
    outages: int = 0
    backlog: int = 0
    """How many other messages of the consumer are waiting."""
    holds_back_others: bool = False
    """Whether the message has failed, and the other messages of its function must wait."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ErrorFacts:
    """What the consumer has found out about a handler's exception."""

    text: str = ""
    requested_delay_ms: int | None = None
    is_rejection: bool = False
    is_atomic: bool = False
    is_outcome_unknown: bool = False
    is_commit_pending: bool = False
    """Whether an atomic handler's commit got no reply, and has not ended in the database."""
    down: ServerRef | None = None
    """The server that raised the error, if a probe confirms its outage."""
    is_full: bool = False
    is_replaced: bool = False
    """Whether the exception is a timeout, or has replaced the server's error without `from`."""
    may_repeat: bool = True
    """Whether the message may run again after this error."""


class NextStep(Enum):
    """What follows a handler's exception. Only FAIL uses the attempt."""

    FAIL = auto()
    POSTPONE = auto()
    WAIT = auto()


class ErrorDecision(NamedTuple):
    """The next step, the delay of a free repeat, and the record of an outage to wait for."""

    step: NextStep
    delay_ms: int = 0
    outage: OutageRecord | None = None


def after_error(facts: ErrorFacts, earlier: OutageRecord | None = None) -> ErrorDecision:
    """Return what happens to a message whose handler has raised."""
    if facts.requested_delay_ms is not None:
        return ErrorDecision(NextStep.POSTPONE, max(facts.requested_delay_ms, DELAY_MS_MIN))
    if facts.is_rejection:
        return ErrorDecision(NextStep.FAIL)
    if not facts.may_repeat:
        return ErrorDecision(NextStep.FAIL, outage=_hold(facts))
    if facts.is_outcome_unknown and not facts.is_atomic:
        return ErrorDecision(NextStep.FAIL)  # only the inbox could prevent a second effect
    outages = earlier.outages if earlier else 0
    if outages >= FREE_OUTAGES:
        return ErrorDecision(NextStep.FAIL)
    if facts.down is not None and not facts.is_replaced:
        reason = f"The handler met an outage of {facts.down}: {facts.text}"
    elif facts.is_commit_pending:
        reason = f"The handler's commit has not finished: {facts.text}"
    else:
        return ErrorDecision(NextStep.FAIL)
    outage = OutageRecord(
        reason=reason,
        server=facts.down,
        is_full=facts.is_full,
        delay_ms=POSTPONE_MS,
        outages=outages + 1,
    )
    return ErrorDecision(NextStep.WAIT, outage.delay_ms, outage)


def held_back(own: OutageRecord | None, hold: OutageRecord, *, backlog: int) -> OutageRecord:
    """Return the record of a message whose function is held back."""
    record = own or OutageRecord(backlog=backlog)
    return replace(record, reason=hold.reason, server=hold.server, is_full=hold.is_full)


def prolonged(record: OutageRecord) -> OutageRecord:
    """Return the record of a message that must wait once more, for up to twice as long."""
    backlog_ms = min(record.backlog * BACKLOG_SPACING_MS, BACKLOG_DELAY_MS_MAX)
    limit_ms = max(DELAY_MS_MAX, backlog_ms)
    doubled_ms = max(POSTPONE_MS, 2 * record.delay_ms)
    return replace(record, delay_ms=min(doubled_ms, limit_ms))


def _hold(facts: ErrorFacts) -> OutageRecord | None:
    if facts.down is None:
        return None
    return OutageRecord(
        reason=f"An earlier call failed in an outage of {facts.down}: {facts.text}",
        server=facts.down,
        is_full=facts.is_full,
        holds_back_others=True,
    )
